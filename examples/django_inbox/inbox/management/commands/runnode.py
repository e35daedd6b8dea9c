import asyncio

from django.core.management.base import BaseCommand
from django.utils.autoreload import run_with_reloader
from inbox.node import make_node


class Command(BaseCommand):
    help = "Run a pydrm node, configured by the PYDRM_* environment variables."

    def add_arguments(self, parser):
        parser.add_argument("--reload", action="store_true", help="restart when the code changes; for development")

    def handle(self, *args, reload, **options):
        if reload:
            run_with_reloader(lambda: asyncio.run(run_without_signals()))
        else:
            asyncio.run(make_node().run())


async def run_without_signals():
    # The reloader keeps the main thread, which `run` needs for its signal handlers.
    async with make_node() as drm:
        await drm.wait_closed()
