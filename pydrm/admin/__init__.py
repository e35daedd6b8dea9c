"""
The admin API of a node, over HTTP: shows the cluster as the node sees it, and accepts changes.

Importing aiohttp takes a noticeable part of a node's start. So only `routes` and `bodies` import it, and the server
imports these when it starts.
"""

from pydrm.admin.server import AdminServer, Manager

__all__ = ["AdminServer", "Manager"]
