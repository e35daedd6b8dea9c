"""
A synchronous client for the admin API, for processes that don't run a node.

Importing it must stay fast: it never imports aiohttp, and imports attrs only when needed.
"""

from pydrm.client.client import Client

__all__ = ["Client"]
