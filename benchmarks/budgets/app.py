"""One node, with the settings in its argument. It reads a JSON command from each line of its input, until that ends."""

import asyncio
import json
import logging
import sys

import pydrm


async def main(settings: dict[str, object]) -> None:
    commands = asyncio.StreamReader(limit=2**20)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    async with pydrm.ResourceManager(cluster="budgets", **settings) as drm:
        print("ready", flush=True)
        async for line in commands:
            match json.loads(line):
                case ["budget", group, limits]:
                    await drm.budgets.set(group, **limits)
                case ["add", kind, resources]:
                    await drm.balance()
                    await drm.add([getattr(pydrm, kind)(id, **fields) for id, fields in resources.items()])
                case ["publish", topic, event_id]:
                    await drm.publish(topic, {}, event_id=event_id)
            print("done", flush=True)


if __name__ == "__main__":
    logging.basicConfig(format="%(created).2f %(message)s")
    asyncio.run(main(json.loads(sys.argv[1])))
