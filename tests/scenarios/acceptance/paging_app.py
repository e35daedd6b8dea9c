"""
The app of the nodes that poll `Providers`. It appends each page's items to the file named by ITEMS_LEDGER.

A page is a single write, so it survives an immediate kill. The last release runs this app too.
"""

import json
import os

from tests.handlers.http_poll.providers import items_of


def set_up(drm):
    ledger = os.open(os.environ["ITEMS_LEDGER"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    @drm.on_message("save")
    async def save(response):
        os.write(ledger, json.dumps([response.resource.id, items_of(response)]).encode() + b"\n")

    @drm.on_message("cursor")
    async def cursor(response):
        if token := response.data.get("nextPageToken"):
            return {"params": {"pageToken": token}}
        return {"params": {"syncToken": response.data["nextSyncToken"]}, "later": True, "keep": True}
