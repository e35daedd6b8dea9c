"""The results against one baseline, as a Markdown table that is also readable in a terminal."""

from statistics import median

from benchmarks.compare.figures import APP_METRICS, FEED_METRICS, WHOLE_APP, Comparison, Figures, Key, values_of
from benchmarks.compare.rows import Row

LEGEND = (
    "Cells are medians of n rounds: baseline → subject, or one figure if they are equal. Times are in ms.\n"
    "! is worse beyond noise. ? has a worse median, but the rounds disagree: run that row again."
)


class Report:
    """
    Attributes:
        worse: The names of the rows that are marked, or that failed on the subject.
        compared: How many rows ran on both versions.
    """

    def __init__(self, subject: str, baseline: str) -> None:
        self.worse: list[str] = []
        self.compared = 0
        self._subject = subject
        self._baseline = baseline
        self._lines = [["row", "n", *(metric.title for metric in FEED_METRICS + APP_METRICS)]]
        self._failures: list[str] = []
        self._skipped: list[str] = []

    def add(self, row: Row, comparison: Comparison) -> None:
        """Add a line for each feed. The first also has the figures of the whole app."""
        self.compared += 1
        if comparison.worse():
            self.worse.append(row.name)
        for feed in row.feeds:
            is_first = feed is row.feeds[0]
            line = [row.name if len(row.feeds) == 1 else f"{row.name}: {feed.name}"]
            line.append(str(len(comparison.subject)) if is_first else "")
            line += [_cell(comparison, (feed.name, metric)) for metric in FEED_METRICS]
            line += [_cell(comparison, (WHOLE_APP, metric)) if is_first else "" for metric in APP_METRICS]
            self._lines.append(line)

    def subject_failed(self, row: Row, error: Exception) -> None:
        self.worse.append(row.name)
        self._failures.append(f"{row.name} failed on {self._subject}: {error}")

    def baseline_failed(self, row: Row, error: Exception) -> None:
        """Note a row that the baseline cannot run, for example because it lacks the kind."""
        self._skipped.append(row.name)
        self._failures.append(f"{row.name} is skipped, because it failed on {self._baseline}: {error}")

    def __str__(self) -> str:
        widths = [max(map(len, column)) for column in zip(*self._lines, strict=True)]
        lines = [self._lines[0], ["-" * width for width in widths], *self._lines[1:]]
        table = "\n".join(f"| {' | '.join(map(str.ljust, line, widths, strict=True))} |" for line in lines)
        verdict = f"Rows compared: {self.compared}. Worse than {self._baseline}: {', '.join(self.worse) or 'none'}."
        if self._skipped:
            verdict += f" Skipped: {', '.join(self._skipped)}."
        return "\n\n".join([f"{self._baseline} → {self._subject}", table, *self._failures, verdict])


def _cell(comparison: Comparison, key: Key) -> str:
    before = _median(comparison.baseline, key)
    after = _median(comparison.subject, key)
    text = before if before == after else f"{before}→{after}"
    if key in comparison.worse():
        return f"{text} !"
    if key in comparison.suspect():
        return f"{text} ?"
    return text


def _median(trials: list[Figures], key: Key) -> str:
    values = values_of(trials, key)
    return f"{median(values):.0f}" if values else "-"
