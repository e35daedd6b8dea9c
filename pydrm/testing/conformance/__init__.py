"""Conformance tests for kinds and sources. Run them with your own kind or source and the real server it uses."""

from pydrm.testing.conformance.checked import Counterpart
from pydrm.testing.conformance.kinds import check_kind
from pydrm.testing.conformance.sources import ListCounterpart, check_source

__all__ = ["Counterpart", "ListCounterpart", "check_kind", "check_source"]
