"""
Decides whether a version does worse than a baseline in one case, with as few runs as that takes.

One run proves little: jitter alone sometimes makes the difference between a short wait and a cliff or a ban.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace

from benchmarks.providers.case import Case
from benchmarks.providers.provider import Result

CLIFF_RATIO = 2
CLIFF_S = 20
JITTERS = 5
RECURRENCES = 3

Run = Callable[[Case], Result]


@dataclass(frozen=True)
class Finding:
    """A "cliff" or a "ban", and a pair of runs that shows it."""

    harm: str
    case: Case
    subject: Result
    baseline: Result


def compare(case: Case, subject: Run, baseline: Run) -> list[Finding]:
    """Return what is worse with the jitter of *case*. Skip the baseline if even a perfect one wouldn't matter."""
    if not _harms(result := subject(case), Result(lost_s=0)):
        return []
    reference = baseline(case)
    return [Finding(harm, case, result, reference) for harm in _harms(result, reference)]


def regressions(case: Case, subject: Run, baseline: Run, *, is_thorough: bool) -> list[Finding]:
    """
    Return what is worse with `RECURRENCES` of `JITTERS` jitter seeds.

    Unless *is_thorough*, a case passes if its first run does, because the time is better spent on another case.
    """
    counts: Counter[str] = Counter()
    for runs in range(1, JITTERS + 1):
        findings = compare(replace(case, jitter=case.jitter + runs - 1), subject, baseline)
        counts.update(finding.harm for finding in findings)
        if recurring := [finding for finding in findings if counts[finding.harm] == RECURRENCES]:
            return recurring
        can_recur = max(counts.values(), default=0) + JITTERS - runs >= RECURRENCES
        if not can_recur or not (counts or is_thorough):
            break
    return []


def is_cliff(result: Result, reference: Result) -> bool:
    return result.lost_s > max(CLIFF_RATIO * reference.lost_s, reference.lost_s + CLIFF_S)


def _harms(result: Result, reference: Result) -> list[str]:
    found = {"cliff": is_cliff(result, reference), "ban": result.bans and not reference.bans}
    return [harm for harm, is_found in found.items() if is_found]
