"""The code in the README and on the pages below docs is run."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from pydrm.config import Config
from tests.scenarios.docs.pages import ROOT, Block, blocks

# Their code is a program: see test_readme.py, tests/scenarios/simulation/test_docs.py, test_guides.py,
# test_commands.py and tests/scenarios/acceptance/test_sdks.py. test_recipes.py, test_market_data.py and test_logins.py
# run each recipe.
PROGRAMS = {
    "README.md",
    "docs/chat-bots.md",
    "docs/testing-your-handlers.md",
    "docs/django-and-flask.md",
    "docs/market-data.md",
    "docs/recipes.md",
    "docs/several-clusters.md",
    "docs/sync-from-your-database.md",
    "docs/websocket-logins.md",
    "docs/wrap-an-sdk.md",
}
PAGES = sorted({block.page for block in blocks("python")} - PROGRAMS)
SECRETS = {"BILLING_SECRET": "whsec_" + "c2VjcmV0" * 4, "API_KEY": "key", "FEED_KEY": "key"}


@pytest.mark.parametrize("page", PAGES)
def test_the_python_code_of_a_page_runs(tmp_path: Path, page: str) -> None:
    environment = os.environ | SECRETS | {"PYTHONPATH": str(ROOT), "PYDRM_CLUSTER": "docs", "PYDRM_NODE": "a"}
    environment["PYDRM_DATA_DIR"] = ":memory:"
    command = [sys.executable, "-m", "tests.scenarios.docs.reader", page]

    run = subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert run.returncode == 0, run.stderr


@pytest.mark.parametrize("block", list(blocks("toml")), ids=lambda block: f"{block.page}:{block.line}")
def test_a_configuration_on_a_page_can_be_used(tmp_path: Path, block: Block) -> None:
    settings = tomllib.loads(block.code)
    if settings.keys() == {"project"}:
        return  # a package's
    path = tmp_path / "node.toml"
    path.write_text(block.code)

    # What differs from node to node may come from the environment.
    own = {"cluster": "orders", "node": "a", "data_dir": "var"}
    if "peers" in settings["pydrm"]:
        own["bind"] = "127.0.0.1:7001"
    missing = own.keys() - settings["pydrm"].keys()
    Config.load(path, {f"PYDRM_{name.upper()}": own[name] for name in missing})


def test_python_examples_fit_their_box() -> None:
    """The site shows 88 characters without scrolling."""
    too_long = [
        f"{block.page}:{number}"
        for block in blocks("python")
        for number, line in enumerate(block.code.splitlines(), block.line)
        if len(line) > 88
    ]

    assert too_long == []


def test_guides_pass_functions_instead_of_names() -> None:
    """Only the reference shows names. A configuration file has to use them, so a comment may show one."""
    named = re.compile(
        r'^[^#\n]*\b(on_(message|change|response|connect|request)|next_request|deliverer)[=(]"', re.MULTILINE
    )
    guides = [block for block in blocks("python") if not block.page.startswith("docs/reference")]

    assert [f"{block.page}:{block.line}" for block in guides if named.search(block.code)] == []
