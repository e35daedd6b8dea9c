"""
A node's HTTP admin API: reports the node's view of the cluster, and accepts changes.

Importing aiohttp slows down startup noticeably, so only the request-handling modules import it. The server loads them
when it starts.
"""

from pydrm.admin.requests.manager import Manager
from pydrm.admin.server import AdminServer

__all__ = ["AdminServer", "Manager"]
