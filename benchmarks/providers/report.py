"""The text of a finding, of a trace, and of the comparison with the naive client."""

import math
from statistics import fmean, median
from typing import get_args

from benchmarks.providers.case import Case, Kind
from benchmarks.providers.provider import STEP_S, Result
from benchmarks.providers.verdict import Finding, is_cliff


def describe(finding: Finding, baseline: str) -> str:
    return (
        f"{finding.harm} against {baseline}\n"
        f"    {_figures(finding.subject)}; {baseline}: {_figures(finding.baseline)}\n"
        f"    {finding.case}"
    )


def trace(case: Case, results: dict[str, Result]) -> str:
    """Return the requests that the provider saw from each version, side by side."""
    rows = [["second", *results]]
    for step in range(math.ceil(case.seconds / STEP_S)):
        rows.append([str(step * STEP_S), *(f"{one.accepted[step]} ({one.failed[step]})" for one in results.values())])
    totals = "\n".join(f"{version}: {_figures(result)}" for version, result in results.items())
    return f"{case}\n\nAccepted requests, with failed ones in parentheses:\n\n{_table(rows)}\n\n{totals}"


def summary(results: dict[Case, tuple[Result, Result]]) -> str:
    """Return a table by kind. *results* has pydrm's and the naive client's for each case."""
    rows = [["kind", "cases", "median lost s", "mean lost s", "cliffs", "failed requests", "banned"]]
    for kind in (*get_args(Kind), "all"):
        if pairs := [pair for case, pair in results.items() if kind in (case.kind, "all")]:
            ours, theirs = zip(*pairs, strict=True)
            cells = zip(_totals(ours, theirs), _totals(theirs, ours), strict=True)
            rows.append([kind, str(len(pairs)), *(f"{our} ({their})" for our, their in cells)])
    return f"Generated cases, with the naive client in parentheses:\n\n{_table(rows)}"


def _figures(result: Result) -> str:
    return f"{result.lost_s:.1f} s lost, {result.failed.total()} failed requests{', banned' if result.bans else ''}"


def _totals(results: tuple[Result, ...], references: tuple[Result, ...]) -> list[str]:
    return [
        f"{median(one.lost_s for one in results):.1f}",
        f"{fmean(one.lost_s for one in results):.1f}",
        str(sum(map(is_cliff, results, references, strict=True))),
        f"{sum(one.failed.total() for one in results):,}",
        str(sum(one.bans > 0 for one in results)),
    ]


def _table(rows: list[list[str]]) -> str:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join("   ".join(map(str.rjust, row, widths, strict=True)) for row in rows)
