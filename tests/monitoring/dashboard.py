"""The example dashboard, and the queries that Grafana makes of it."""

import json
from collections.abc import Mapping
from typing import Any

from tests.scenarios.docs.pages import ROOT

__all__ = ["PANELS", "expression", "is_instant"]

PANELS = {one["title"]: one for one in json.loads((ROOT / "examples/monitoring/dashboard.json").read_text())["panels"]}


def expression(target: Mapping[str, Any], rate_interval: str = "1m") -> str:
    """Return the query of a panel's *target*. Grafana's `$__rate_interval` is at least four scrape intervals."""
    return str(target["expr"]).replace("$job", "pydrm").replace("$__rate_interval", rate_interval)


def is_instant(target: Mapping[str, Any]) -> bool:
    """Return whether Grafana sends only an instant query. Its default is a range query."""
    return bool(target.get("instant")) and not target.get("range")
