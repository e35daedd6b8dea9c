"""
The protocol: which commands may be in the log while nodes of different versions run.

    Rule 1.  A version of pydrm can apply everything up to its `PROTOCOL`. A node names that number when it joins.
    Rule 2.  The protocol in force is in the settings. A command raises it, once every node can apply it. It is never
             lowered, and a node whose version is behind it cannot join any more.
    Rule 3.  No node proposes a command that is newer than the protocol in force (`speaks`), and `decide` refuses such a
             command on every node that knows it. A node that does not know it cannot read the entry, and stops.
    Rule 4.  A field that was added to a command or a record later keeps its default until the protocol that it came
             with is in force, because an older node does not see the field. A new decision about an old command looks
             at the protocol in force, too. A new text of a refusal is a new decision: the answer is in the digest.
    Rule 5.  A node that has applied a protocol above its own must stop (`exceeds`).
    Rule 6.  Nothing that came with a protocol is named before it is in force, where an older node could read it: in a
             command, a record, a snapshot, or a digest.
    Rule 7.  A voter raises the protocol by itself, once all nodes have been able to apply it for a day. Until then a
             node can go back to its former version. `agent.leader.upgrade` counts that day. It need not end if no
             node ever was older (`seen_since`), and an operator can end it.

`core.command_table` has the protocol of each command, and explains how to add one.
"""

from __future__ import annotations

from pydrm.core.state.records.settings import Settings
from pydrm.core.state.state import State

PROTOCOL = 3


def in_force(settings: Settings | None, protocol: int) -> bool:
    """Whether *protocol* or a later one is in force. For new decisions about old commands, and for new fields."""
    return settings is not None and settings.protocol >= protocol


def exceeds(settings: Settings | None) -> bool:
    """Whether the protocol in force is newer than this version of pydrm."""
    return settings is not None and settings.protocol > PROTOCOL


def raisable(state: State) -> int | None:
    """
    The highest protocol that every node can apply, if it is above the one in force; otherwise None.

    Every voter must have joined: one that never did already follows the log, and its version is unknown. A voter that
    is down counts with the version that it joined with. A worker that is down does not count, because it must join
    anew.
    """
    settings = state.settings
    if settings is None:
        return None
    voters = [state.nodes.get(voter.name) for voter in settings.voters]
    living = [node for node in state.nodes.values() if node.lives]
    highest = min([PROTOCOL, *(node.protocol if node is not None else 0 for node in (*voters, *living))])
    return highest if highest > settings.protocol else None


def seen_since(state: State, incarnation: int, protocol: int) -> bool:
    """
    Whether the state shows that each process which joined as *incarnation* or later can apply *protocol*.

    The state has the newest incarnation of each node only. If a node has joined twice meanwhile, its first process may
    have been an older version, and the answer is False.
    """
    since = [node for node in state.nodes.values() if node.incarnation >= incarnation]
    return len(since) == state.next_incarnation - incarnation and all(node.protocol >= protocol for node in since)
