"""The manual shows what the commands print. `python -m tests.scenarios.docs.transcripts` updates it."""

import re

import pytest

from tests.scenarios.docs.pages import blocks
from tests.scenarios.docs.transcripts import SCENARIOS, demo_blocks, demo_transcript, transcripts

# See docs/_static/site.css.
OUTPUT_COLUMNS = 100


def without_numbers(text: str) -> list[str]:
    """Tokens, Raft indexes and times change with details that the pages don't describe."""
    return [" ".join(line.split()) for line in re.sub(r"\d+(\.\d+)?", "N", text).splitlines()]


def without_measurements(text: str) -> list[str]:
    """Which node leads, how many connections move and how long that takes differ from run to run."""
    text = re.sub(r"(?<=  )\d+  .*(?=  never$)", "", text, flags=re.MULTILINE)
    return without_numbers(re.sub(r"\b[abc]\b", "NODE", text))


@pytest.mark.slow
def test_pages_show_the_output_of_their_commands() -> None:
    printed = transcripts()

    assert printed
    for block, text in printed.items():
        assert without_numbers(block.code) == without_numbers(text), f"{block.page}:{block.line}"


@pytest.mark.slow
def test_pages_show_the_results_of_the_demo() -> None:
    printed = without_measurements(demo_transcript())

    assert demo_blocks()
    for block in demo_blocks():
        assert without_measurements(block.code) == printed, f"{block.page}:{block.line}"


def test_output_fits_its_box() -> None:
    lines = [line for block in blocks("console") if block.page in SCENARIOS for line in block.code.splitlines()]

    assert [line for line in lines if len(line) > OUTPUT_COLUMNS] == []
