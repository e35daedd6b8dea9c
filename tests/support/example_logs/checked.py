"""Checks that an example logs no warning. tests/scenarios/examples/test_logs.py requires that for every example."""

import contextlib
import json
import os
import tempfile
from collections.abc import Collection, Iterator
from pathlib import Path

from tests.scenarios.docs.pages import ROOT

# A busy machine causes these in any program. tests/scenarios/examples/test_outages.py allows none, because its time is
# virtual.
OVERLOAD = {
    *("disk.slow", "link.slow", "node.blocked", "node.joining", "request.unanswered"),
    *("node.closing_early", "node.fenced", "node.lease_ended", "callback.abandoned", "node.messages_lost"),
    *("node.joined", "node.unfenced"),
}


@contextlib.contextmanager
def without_warnings(*examples: str, expected: Collection[str] = ()) -> Iterator[dict[str, str]]:
    """
    Yield the environment variables with which to start *examples*, and fail afterwards if any process has warned.

    Args:
        examples: Names in the folder `examples`.
        expected: The `event_name` of each warning about a fault that the run causes on purpose.
    """
    with tempfile.NamedTemporaryFile("r") as file:
        yield {"PYTHONPATH": os.pathsep.join(map(str, [ROOT, Path(__file__).parent])), "EXAMPLE_WARNINGS": file.name}
        records = [json.loads(line) for line in file]
    assert records, f"{examples} ran without these variables"
    logged = [f"{event}: {text}" for event, text in records if event not in {None, *OVERLOAD, *expected}]
    assert not logged, "\n".join([f"{' or '.join(examples)} has warned:", *logged])
