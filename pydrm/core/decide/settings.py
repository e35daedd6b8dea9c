"""
Decisions about cluster-wide settings: bootstrap, voters, the active protocol, lease_ttl and first_token.

Voters are changed one at a time, by compare-and-set on their revision. The engine ensures that every quorum before a
change overlaps every quorum after it. The state only records the voters.
"""

import re

from msgspec.structs import replace

from pydrm.core.commands.settings import (
    AddVoter,
    ChangeSettings,
    ConfirmLog,
    Form,
    NoteFounding,
    RaiseProtocol,
    RecordFirstLists,
    RemoveVoter,
    StartTokens,
)
from pydrm.core.decide.decision import Decision, rejected
from pydrm.core.decide.draft import Draft
from pydrm.core.decide.protocol import seen_since
from pydrm.core.protocol_history import Since
from pydrm.core.state.changes import (
    BootstrapRecorded,
    Change,
    FirstListsChanged,
    Formed,
    SettingsChanged,
    TokensStarted,
    VotersChanged,
)
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.records.nodes import NodeState
from pydrm.core.state.records.settings import Settings, Voter
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.core.state.state import State

LEASE_TTL_MIN_MS = 500
LEASE_TTL_MAX_MS = 600_000

# The largest integer that JavaScript and other JSON parsers represent exactly.
FIRST_TOKEN_MAX = 2**53 - 1

# ASCII only: Unicode classes such as \w differ between Python versions, so replicas could reach different decisions.
_NAME = re.compile(r"[A-Za-z0-9._-]{1,64}")
_ADDRESS = re.compile(r"[!-~]{1,255}:[0-9]{1,5}")


def is_name(name: str) -> bool:
    """Return whether *name* is a valid node name or replica id."""
    return _NAME.fullmatch(name) is not None


def decide_form(state: State, command: Form) -> Decision:
    voters = tuple(sorted(command.voters, key=lambda voter: voter.name))
    settings = Settings(command.cluster_id, voters, command.lease_ttl_ms)
    if command.identical:
        settings = replace(settings, protocol=Since.IDENTICAL_REPLICAS, recovering=True)
    if state.settings == settings:
        return Decision(Done())
    if state.settings is not None:
        return rejected(Reason.ALREADY_FORMED, f"as {state.settings.cluster_id}")
    if not voters or command.lease_ttl_ms <= 0:
        return rejected(Reason.INVALID, "a cluster needs voters and a lease_ttl above 0")
    if len({voter.name for voter in voters}) < len(voters) or len({voter.replica_id for voter in voters}) < len(voters):
        return rejected(Reason.INVALID, "two voters have the same name or the same data directory")
    return Decision(Done(), (Formed(settings),))


def decide_add_voter(state: State, command: AddVoter) -> Decision:
    settings = _at_revision(state, command.revision)
    if isinstance(settings, Rejected):
        return Decision(settings)
    if not is_name(command.name):
        return rejected(Reason.INVALID, f'no node can be called "{command.name}"')
    if not is_name(command.replica_id):
        return rejected(Reason.INVALID, f'no replica can have the id "{command.replica_id}"')
    if not _ADDRESS.fullmatch(command.address):
        return rejected(Reason.INVALID, f'the address of {command.name} must be host:port, not "{command.address}"')
    for voter in settings.voters:
        if voter.name == command.name:
            return rejected(Reason.INVALID, f"{voter.name} is a voter already, as replica {voter.replica_id}")
        if voter.replica_id == command.replica_id:
            return rejected(Reason.INVALID, f"replica {voter.replica_id} is a voter already, as {voter.name}")
    if command.incarnation and not _stays(state, command.name, command.incarnation):
        return rejected(Reason.STALE, f"{command.name} is stopping or has lost its lease")
    added = Voter(command.name, command.replica_id, command.address)
    return _change_voters(settings, (*settings.voters, added))


def decide_remove_voter(state: State, command: RemoveVoter) -> Decision:
    settings = _at_revision(state, command.revision)
    if isinstance(settings, Rejected):
        return Decision(settings)
    voter = settings.voter(command.name)
    if voter is None:
        return rejected(Reason.NOT_FOUND, f"{command.name} is not a voter; {_named(settings)}")
    if voter.replica_id != command.replica_id:
        return rejected(Reason.NOT_FOUND, f"{voter.name} is replica {voter.replica_id}, not {command.replica_id}")
    if len(settings.voters) == 1:
        return rejected(Reason.INVALID, f"{voter.name} is the last voter")
    return _change_voters(settings, tuple(other for other in settings.voters if other is not voter))


def decide_confirm_log(state: State, command: ConfirmLog) -> Decision:
    settings = state.settings
    voter = settings.voter(command.name) if settings is not None else None
    if settings is None or voter is None or voter.replica_id != command.replica_id:
        return rejected(Reason.NOT_FOUND, f"{command.name} has no vote as replica {command.replica_id}")
    if command.index <= voter.confirmed:
        return rejected(Reason.STALE, f"{command.name} had entry {voter.confirmed} before")
    confirmed = replace(voter, confirmed=command.index, process=command.process)
    voters = tuple(confirmed if other is voter else other for other in settings.voters)
    return Decision(Done(), (VotersChanged(replace(settings, voters=voters)),))


def decide_raise_protocol(state: State, command: RaiseProtocol) -> Decision:
    settings = state.settings
    if settings is None:
        return rejected(Reason.NOT_FORMED)
    if command.to <= settings.protocol:
        return rejected(Reason.STALE, f"protocol {settings.protocol} is in force already")
    # A voter that is down still has its vote, and will come back. A worker that is down must join anew first.
    behind = [
        f"{name} speaks protocol {node.protocol}"
        for name, node in sorted(dict(state.nodes).items())
        if node.protocol < command.to and (node.is_alive or settings.voter(name) is not None)
    ]
    # A voter that never joined follows the log as well, and its version is unknown.
    absent = [voter.name for voter in settings.voters if voter.name not in state.nodes]
    remedies = [f"{', '.join(behind)}: install a newer pydrm there and start it first"] if behind else []
    remedies += [f"{name} has a vote and never joined: start it, or pydrm nodes remove {name}" for name in absent]
    if remedies:
        return rejected(Reason.UNSUPPORTED, "; ".join(remedies))
    needed = Since.PLACEMENT_CONSTRAINTS
    was_older = settings.protocol < needed and not seen_since(state, 1, needed)
    raised = SettingsChanged(replace(settings, protocol=command.to), was_older)
    is_new = command.to >= Since.FIRST_LISTS and _is_new(state, settings)
    # In this order, so that another thread never sees a new cluster with this protocol and without the record.
    changes = (FirstListsChanged({}), raised) if is_new else (raised,)
    if settings.protocol < Since.PENDING_DEFINITIONS <= command.to:
        return Decision(Done(), (*_separate_pending(state), *changes))
    return Decision(Done(), changes)


def _separate_pending(state: State) -> list[Change]:
    """Take from each pending definition the pause and the revision of the removed one, which would now be its own."""
    draft = Draft(state)
    # The scan is rarely needed, and takes long with a million resources.
    if any(phase == Phase.REMOVING.value for phase, *_ in state.index.statuses):
        pending = {id: record for id, record in state.records.items() if record.following is not None}
        for _, record in sorted(pending.items()):
            assert record.following is not None
            draft.add_again(record, record.following)
    return draft.changes


def _is_new(state: State, settings: Settings) -> bool:
    """Return whether the cluster is empty, still has its first protocol, and no older release has used it."""
    if settings.protocol > Since.IDENTICAL_REPLICAS or state.records:
        return False
    return state.next_number == 1 or seen_since(state, 1, Since.FIRST_LISTS)


def decide_record_first_lists(state: State, command: RecordFirstLists) -> Decision:
    if state.first_lists is None:
        return Decision(Done())
    lists = dict(state.first_lists)
    for source in command.sources:
        if command.loaded and source in lists:
            lists[source] = True
        elif not command.loaded and source not in state.records:  # one that exists may have loaded its list
            lists.setdefault(source, False)
    return Decision(Done(), (FirstListsChanged(lists),) if lists != state.first_lists else ())


def decide_change_settings(state: State, command: ChangeSettings) -> Decision:
    settings = state.settings
    if settings is None:
        return rejected(Reason.NOT_FORMED)
    if command.lease_ttl_ms not in (0, settings.lease_ttl_ms):
        if not LEASE_TTL_MIN_MS <= command.lease_ttl_ms <= LEASE_TTL_MAX_MS:
            return rejected(Reason.INVALID, f"lease_ttl must be from {LEASE_TTL_MIN_MS} to {LEASE_TTL_MAX_MS} ms")
        return Decision(Done(), (SettingsChanged(replace(settings, lease_ttl_ms=command.lease_ttl_ms)),))
    return Decision(Done())


def decide_start_tokens(state: State, command: StartTokens) -> Decision:
    if not 1 <= command.number <= FIRST_TOKEN_MAX:
        return rejected(Reason.INVALID, f"first_token must be from 1 to {FIRST_TOKEN_MAX}")
    if state.next_number > 1:
        return Decision(Done(unchanged=1))
    return Decision(Done(updated=1), (TokensStarted(command.number),))


def decide_record_bootstrap(state: State, command: NoteFounding) -> Decision:
    if state.settings is None or state.settings.cluster_id != command.cluster_id:
        return rejected(Reason.STALE, f"the cluster is not {command.cluster_id}")
    if state.history.has_bootstrap(command.cluster_id):
        return Decision(Done(unchanged=1))
    return Decision(Done(updated=1), (BootstrapRecorded(command.cluster_id, command.recovered),))


def _at_revision(state: State, revision: int) -> Settings | Rejected:
    settings = state.settings
    if settings is None:
        return Rejected(Reason.NOT_FORMED)
    if revision != settings.voters_revision:
        return Rejected(Reason.STALE, _named(settings))
    return settings


def _stays(state: State, name: str, incarnation: int) -> bool:
    return state.is_current((name, incarnation)) and state.nodes[name].state is NodeState.ALIVE


def _named(settings: Settings) -> str:
    names = ", ".join(voter.name for voter in settings.voters)
    return f"the voters are {names}, at revision {settings.voters_revision}"


def _change_voters(settings: Settings, voters: tuple[Voter, ...]) -> Decision:
    voters = tuple(sorted(voters, key=lambda voter: voter.name))
    changed = replace(settings, voters=voters, voters_revision=settings.voters_revision + 1)
    return Decision(Done(number=changed.voters_revision), (VotersChanged(changed),))
