"""What missing voters add to the logs."""

import pytest

from pydrm.engine import EngineStatus
from pydrm.manager.lifecycle.quorum_log import QuorumLog


@pytest.mark.parametrize(
    ("linked", "seconds", "expected"),
    [
        ("b", 120, []),
        ("b", 3600, ["voter.absent", "voter.returned"]),
        ("", 25, []),
        ("", 900, ["quorum.lost", "quorum.lost", "quorum.restored"]),
    ],
)
def test_only_a_lasting_absence_is_logged(caplog, linked, seconds, expected):
    log = QuorumLog("a")
    for now in range(0, seconds + 10, 5):
        peers = tuple(linked if now < seconds else "bc")
        log.check(EngineStatus("a", formed=True, voters=tuple("abc"), linked=peers, has_majority=bool(peers)), now)

    assert [record.event_name for record in caplog.records] == expected
    assert "recover" not in caplog.text
