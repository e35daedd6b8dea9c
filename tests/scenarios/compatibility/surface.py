"""
The released API of pydrm as a list of facts in `surface.json`: what programs, scripts and operators can rely on.

Every listed fact must stay true: `test_surface.py` compares the list with the current code. To add new facts, run

    python -m tests.scenarios.compatibility.surface --keep

It adds only documented Python names, and changes no fact. Edit or delete one by hand, together with its upgrade step.
"""

import itertools
import json
import re
import sys
from pathlib import Path

import pydrm
from pydrm import event_id
from tests.scenarios.compatibility.command_line import command_line_facts
from tests.scenarios.compatibility.constants import exit_codes, words
from tests.scenarios.compatibility.definitions import definition_facts
from tests.scenarios.compatibility.python_names import (
    INTEGRATIONS,
    INTERNAL,
    is_documented,
    manager_facts,
    python_facts,
)
from tests.scenarios.compatibility.running_node import running_node_facts
from tests.scenarios.compatibility.settings import settings_facts

LIST = Path(__file__).with_name("surface.json")
DOCS = Path(__file__).parents[3] / "docs"
EXAMPLES = DOCS.with_name("examples")

# Of an argument. It may get a default, and then is no longer.
REQUIRED = "required"


def collected() -> dict[str, str]:
    """Return the facts of the pydrm that `import pydrm` finds."""
    return dict(
        itertools.chain(
            python_facts(),
            manager_facts(),
            running_node_facts(),
            command_line_facts(),
            settings_facts(),
            definition_facts(),
            ((f"the exit code {name}", str(code)) for name, code in exit_codes().items()),
            ((f"the {what} {word}", "word") for what, some in words().items() for word in some),
            ((f"event_id{parts}", event_id(*parts)) for parts in [("feed", 7), (b"feed", "7"), ("",)]),
        )
    )


def kept() -> dict[str, str]:
    facts: dict[str, str] = json.loads(LIST.read_text(encoding="utf-8"))
    return facts


def broken(promised: dict[str, str], today: dict[str, str]) -> list[str]:
    """Return a message for each fact of *promised* that *today* violates."""
    problems = []
    for fact, value in promised.items():
        if fact not in today:
            problems.append(f"{fact} is gone (it was: {value})")
        elif today[fact] != value and value != REQUIRED:
            problems.append(f"{fact} is {today[fact]}, and was {value}")
    for fact, value in today.items():
        if value == REQUIRED and fact not in promised and _taker(fact) in promised and not fact.startswith(INTERNAL):
            problems.append(f"{fact} is new and required: what calls {_taker(fact)} without it fails")
    return problems


def _taker(argument: str) -> str:
    """The function or command that takes it."""
    return argument.rpartition("(" if argument.endswith(")") else " ")[0]


def public(facts: dict[str, str]) -> dict[str, str]:
    """Return *facts* without the Python names that neither the manual nor an example mentions."""
    pages = [*DOCS.glob("*.md"), *DOCS.glob("reference/*.md"), *EXAMPLES.glob("*.py")]
    manual = "\n".join(page.read_text(encoding="utf-8") for page in pages)
    paths = set(re.findall(r"pydrm(?:\.\w+)*", manual))
    modules = {path.rpartition(".")[0] for path in paths}
    words = {*re.findall(r"\w+", manual), *paths, *modules, *INTEGRATIONS}
    return {fact: value for fact, value in facts.items() if not fact.startswith("pydrm.") or is_documented(fact, words)}


def keep() -> int:
    """Add the public facts that are not on the list yet; return how many."""
    before = kept() if LIST.exists() else {}
    facts = public(collected()) | before
    LIST.write_text(json.dumps(facts, indent=0, sort_keys=True, ensure_ascii=False) + "\n", encoding="utf-8")
    return len(facts) - len(before)


if __name__ == "__main__":
    if sys.argv[1:] != ["--keep"]:
        sys.exit("usage: python -m tests.scenarios.compatibility.surface --keep")
    sys.stdout.write(f"{keep()} facts of {Path(pydrm.__file__).parent} were new\n")
