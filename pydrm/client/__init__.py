"""
`Client`: asks the nodes of a cluster from a process that runs none, over their admin API.

Importing it must stay fast: it imports neither aiohttp nor, before it is needed, attrs.
"""

from pydrm.client.client import Client

__all__ = ["Client"]
