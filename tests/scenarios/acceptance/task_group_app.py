"""The app of test_task_groups.py: a custom kind that runs a reader beside a heartbeat."""

import asyncio

from pydrm import Permanent, Temporary


def set_up(drm):
    @drm.handler("session")
    async def session(hold):
        reader, writer = await asyncio.open_connection("127.0.0.1", hold.resource["port"])
        has_reply = asyncio.Event()

        async def read():
            reply = await reader.readline()
            has_reply.set()
            if reply == b"rejected\n":
                raise Permanent("the login was rejected", cause="wrong password")
            if reply == b"busy\n":
                raise Temporary("the server is busy", delay=3600)

        async def heartbeat():
            try:
                await has_reply.wait()
            finally:
                raise ConnectionResetError

        try:
            writer.write(f"{hold.resource.id}\n".encode())
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(heartbeat())
                tasks.create_task(read())
        finally:
            writer.close()
