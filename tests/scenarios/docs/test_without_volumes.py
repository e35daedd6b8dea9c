"""The commands of "Deploy identical replicas" form a cluster of real processes, and recover it."""

import json
import time
from pathlib import Path

from tests.scenarios.docs.pages import ROOT, blocks
from tests.scenarios.docs.terminal import PATIENCE_S, Terminal

PAGE = "docs/identical-replicas.md"
RUN = "PYDRM_DATA_DIR=data pydrm run pydrm.toml"


def test_guide_forms_a_cluster_and_recovers_it_from_one_survivor(tmp_path: Path) -> None:
    *_, init, recover = [block.code.strip() for block in blocks("sh") if block.page == PAGE]
    (tmp_path / "guide.md").write_text(on_one_machine((ROOT / PAGE).read_text()))

    with Terminal(str(tmp_path / "guide.md"), tmp_path) as terminal:
        terminal.follow(until=init)
        wait_until_open(terminal, voters=3)
        terminal.run("pydrm budgets set feeds --connections 7")

        terminal.kill("PYDRM_NODE=r2")
        terminal.kill("PYDRM_NODE=r3")
        terminal.run(recover)

        wait_until_open(terminal, voters=1)
        assert "feeds" in terminal.run("pydrm budgets")


def on_one_machine(page: str) -> str:
    """Stand in for the platform, which gives each replica its own addresses, and for the third party."""
    addresses = [f"127.0.0.1:700{number}" for number in (1, 2, 3)]
    replicas = [
        f"PYDRM_NODE=r{number} PYDRM_BIND={address} PYDRM_ADMIN=127.0.0.1:800{number} "
        + RUN.replace("=data", f"=data{number}")
        for number, address in enumerate(addresses, start=1)
    ]
    for old, new in {
        '"orders.default.svc:7001"': json.dumps(addresses),
        "wss://example.com/btc": "ws://127.0.0.1:9001/r/{id}?node={node}&token={token}",
        RUN: "\n".join(["python -m pydrm.testing.third_party --port 9001 --diary diary.jsonl", *replicas]),
    }.items():
        assert old in page
        page = page.replace(old, new)
    return page


def wait_until_open(terminal: Terminal, *, voters: int) -> None:
    deadline_s = time.monotonic() + PATIENCE_S
    while True:
        status = json.loads(terminal.run("pydrm status --json"))
        if len(status["voters"]) == voters and json.loads(terminal.run("pydrm resources --json --state open")):
            return
        assert time.monotonic() < deadline_s, status
        time.sleep(0.2)
