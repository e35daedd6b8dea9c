"""
Why a source has skipped entries of its last list. Pure.

The holder saves the reasons in the source's checkpoint, so that every node can show them. Only a few fit in there. The
newest come first, because whoever has just edited an entry is about to look for it.
"""

from collections.abc import Mapping
from functools import lru_cache
from itertools import islice

from pydrm.agent.reports.truncation import encodable, shown
from pydrm.core.codec import decode_checkpoint, encode_checkpoint
from pydrm.core.state.state import State
from pydrm.sources.names import SKIPPED

REASONS_MAX = 20
# A checkpoint that has reasons contains no validators.
REASONS_BYTES_MAX = 3600
# An invalid id can have any length, and must leave room for the other entries.
_ID_CHARACTERS_MAX = 500


def skipped_by(state: State, source: str) -> Mapping[str, str]:
    """Return the saved reasons of *source*, by id."""
    record, checkpoint = state.records.get(source), state.checkpoints.get((source, 0))
    if record is None or checkpoint is None or not record.definition.is_source:
        return frozendict()
    return _saved_in(checkpoint.value)


def to_save(found: Mapping[str, str], previous: Mapping[str, str], saved: Mapping[str, str]) -> dict[str, str]:
    """
    Return those of the reasons *found* in a list that fit into the checkpoint.

    Args:
        previous: All reasons of the list before, or none if another holder has fetched that.
        saved: The reasons that are in the checkpoint.
    """
    new = [id for id, why in found.items() if previous.get(id) != why and saved.get(id) != shown(why)]
    ids = dict.fromkeys(id for id in (*new, *saved, *found) if id in found and _can_be_saved(id))
    reasons = {id: shown(found[id]) for id in islice(ids, REASONS_MAX)}
    while len(encode_checkpoint(reasons)) > REASONS_BYTES_MAX:
        reasons.popitem()
    return reasons


def _can_be_saved(id: str) -> bool:
    return len(id) <= _ID_CHARACTERS_MAX and encodable(id) == id


# Each row of a listing asks its source.
@lru_cache(maxsize=64)
def _saved_in(checkpoint: bytes) -> Mapping[str, str]:
    match decode_checkpoint(checkpoint):
        case dict(saved) if isinstance(reasons := saved.get(SKIPPED), dict):
            return frozendict({id: str(why) for id, why in reasons.items()})
    return frozendict()
