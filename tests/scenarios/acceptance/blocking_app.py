"""The application of test_blocking.py: the blocking handler from docs/wrap-an-sdk.md, and two variants of it."""

import os

from websockets.sync.client import connect

from pydrm import BlockingHold, ResourceManager
from tests.scenarios.docs.pages import blocks


def url_of(hold: BlockingHold) -> str:
    return str(hold.resource["url"]).format(id=hold.resource.id, node=hold.node, token=hold.token)


def set_up(drm: ResourceManager) -> None:
    port = int(os.environ["SDK_PORT"])
    [block] = [one for one in blocks("python") if one.page == "docs/wrap-an-sdk.md" and "def ticks" in one.code]
    names = {"drm": drm, "store": lambda tick, token: None, "url_of": url_of}
    exec(block.code.replace("[443]", f"[{port}]").replace('hold.resource["url"]', "url_of(hold)"), names)
    drm.handler("unguarded", names["ticks"])

    @drm.handler("deaf", guard_ports=[port], guarded=True)
    def deaf(hold: BlockingHold) -> None:
        """Ignore the release, so that only the shutdown of the socket ends the connection."""
        with connect(url_of(hold)) as client:
            hold.ready()
            for _ in client:
                pass
