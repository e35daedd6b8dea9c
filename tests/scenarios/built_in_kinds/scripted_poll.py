"""`Script`: one poll on a real node, and the requests that its server gets."""

import asyncio

from aiohttp import web

from pydrm import HttpPoll


class Script:
    """One poll of a server whose responses come from a function of the query."""

    def __init__(self, answer, callback=lambda response: None):
        self.answer, self.callback, self.queries, self.requests = answer, callback, [], []

    async def respond(self, request):
        self.queries.append(dict(request.query))
        self.requests.append((request.raw_path, request.headers.get("Since"), await request.text()))
        answer = self.answer(request.query)
        return answer if isinstance(answer, web.Response) else web.json_response(answer)

    def register(self, drm):
        @drm.on_message("callback")
        async def callback(response):
            return self.callback(response)

    async def run(self, cluster, path="/?since={checkpoint}", register=lambda drm: None, **fields):
        host = await cluster.serve_http(self.respond)
        self.drm = await cluster.start_node(lambda drm: (self.register(drm), register(drm)))
        fields = {"interval": 1, "decode": "json", "on_change": "callback"} | fields
        await self.drm.add(HttpPoll("p", url=f"http://{host}{path}", **fields))
        await asyncio.sleep(20)
        return self

    @property
    def checkpoint(self):
        return self.drm.get_checkpoint("p")

    @property
    def failure(self):
        row = self.drm.resource("p")
        return row["detail"] if row["cause"] else ""
