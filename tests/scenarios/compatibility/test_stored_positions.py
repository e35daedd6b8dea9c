"""
This version reads the poll positions of every release. Those that can run beside it also read its positions.

The stored clusters have no such position, since their poll never connects. So each release's own code runs here.
"""

import json
import subprocess
import sys

import pytest
from msgspec.structs import replace

from pydrm.handlers.http_poll.position import PollPosition, following, url_of
from tests.scenarios.compatibility.history import unpack_release
from tests.scenarios.compatibility.stored_cluster import RELEASES, ROLLING

OLD, NEW = "https://old.example/ann/orders?key=1", "https://new.example/bob/orders?key=2"
LINKS = {
    "https://old.example/ann/orders?since=7": "https://new.example/bob/orders?since=7",
    "https://old.example/delta?since=7": "https://new.example/delta?since=7",
    "https://old.example//other.example/?since=7": "https://new.example//other.example/?since=7",
}

# Since 0.9.2. Older releases drop the field when they save a position.
KEEP_FILLED = list(RELEASES)[list(RELEASES).index("3ac2443") :]

# For each checkpoint and link: the URL that the release requests, the checkpoint as it saves it, and one with its link.
PROGRAM = """
import json, sys
from msgspec.structs import replace
from pydrm.handlers.http_poll import position

try:
    from pydrm.handlers.http_poll import target as targets
except ImportError:
    targets = position
cls = getattr(position, "PollPosition", None) or position.Position
old, new, rows = json.load(sys.stdin)
results = []
for checkpoint, link in rows:
    read, follow = cls.read(checkpoint, "d"), targets.following(link, old)
    own = replace(read, target=follow[0] if isinstance(follow, tuple) else follow.target)
    results.append([targets.url_of(read.target, new), read.to_json(), own.to_json()])
print(json.dumps([position.__file__, results]))
"""


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES)
def test_positions_outlast_an_upgrade_and_a_rollback(release, tmp_path):
    package = unpack_release(release, tmp_path)
    keeps_filled = release in KEEP_FILLED
    plain = PollPosition("d", 1e9, 60.0, etag='"1"', seen="s" * 32, interval_s=60.0, filled="f" * 8)
    ours = [replace(plain, target=following(link, OLD)[0]) for link in LINKS]
    given = json.dumps([OLD, NEW, [(position.to_json(), link) for position, link in zip(ours, LINKS, strict=True)]])

    output = subprocess.check_output([sys.executable, "-c", PROGRAM], input=given, text=True, cwd=tmp_path)

    file, results = json.loads(output)
    assert file.startswith(str(package))
    for position, url, (requested, saved, theirs) in zip(ours, LINKS.values(), results, strict=True):
        if release in ROLLING:
            assert requested == url
            assert PollPosition.read(saved, "d") == (position if keeps_filled else replace(position, filled=""))
        read = PollPosition.read(theirs, "d")
        assert read.adapted(OLD, position.filled) == position
        assert url_of(read.adapted(NEW, "other").target, NEW).startswith("https://new.example/")
        assert read.has_other_values("other") == keeps_filled
