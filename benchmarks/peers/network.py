"""
Partitions, in a network namespace that belongs to the benchmark. They need root, `ip` and `nft`.

Each holder runs under a group id of its own, by which the firewall recognises its connections.
"""

import ctypes
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

__all__ = ["Network"]

CLONE_NEWNET = 0x40000000
FIRST_GROUP = 61_000

# The packet mark means "sent by the holder", and the connection mark "to or from the holder".
RULES = """
table ip partition {{
    chain output {{
        type filter hook output priority 0
        tcp dport {allowed_port} accept
        meta skgid {group} meta mark set 1 ct mark set 1
    }}
    chain input {{
        type filter hook input priority 0
        meta mark 1 drop
        ct mark 1 {toward_holder}
    }}
}}
"""


class Network:
    """
    Moves this process, and so its future children, into a new network namespace.

    Raises:
        OSError: A permission or a program is missing.
    """

    def __init__(self) -> None:
        if not all(map(shutil.which, ("ip", "nft"))) or ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
            raise OSError("it needs root, and the programs ip and nft")
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    def group(self, holder: int) -> int:
        """Return the group id for the holder with this number."""
        return FIRST_GROUP + holder

    @contextmanager
    def partition(self, holder: int, allowed_port: int, *, resets: bool) -> Iterator[None]:
        """
        Isolate *holder* from everything but *allowed_port*. Its packets are dropped.

        With *resets* the other side has its connections reset, as by a proxy or firewall between the two.
        """
        verdict = "tcp flags & rst == 0 reject with tcp reset" if resets else "drop"
        rules = RULES.format(allowed_port=allowed_port, group=self.group(holder), toward_holder=verdict)
        subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)
        try:
            yield
        finally:
            subprocess.run(["nft", "delete", "table", "ip", "partition"], check=True)
