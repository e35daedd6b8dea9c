"""
`load_csv`: reads a table of resources as spreadsheets save it. Each row is an entry, and each column a field.

    Rule 1.  The header is the first row with the column `id`. It determines the delimiter. Rows above it are a title.
    Rule 2.  Empty rows are skipped, and an empty cell omits its field.
    Rule 3.  A number, TRUE, FALSE, or a JSON array or object is parsed, and keeps its text for `Readings`. Ids, numbers
             with leading zeros, and numbers that may have a thousands separator stay text. In a comma-separated file,
             1.125 is a decimal fraction, with a warning.
    Rule 4.  The column `headers.Accept` is the member `Accept` of the field `headers`, as text.
    Rule 5.  A row is invalid if a spreadsheet has damaged a cell: with an error value, by rounding, or by what may be a
             thousands separator in a built-in number field. `Readings` rejects such a row, so the others can be used.
"""

import contextlib
import csv
import io
import re
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any

from pydrm.handlers.fields.table import built_in_fields, number_fields
from pydrm.sources.formats.json_values import RepeatedKey, json_values
from pydrm.sources.formats.readings import CsvRow, ambiguity_of

TITLE_LINES_MAX = 50

_DELIMITERS = ",;\t|"

# Longer numbers are identifiers: a spreadsheet keeps only 15 digits.
_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]{0,14})(?:([.,])[0-9]{1,17})?")
_THOUSANDS = re.compile(r"-?[1-9][0-9]{0,2}[.,][0-9]{3}")
_SCIENTIFIC = re.compile(r"-?[0-9](?:[.,][0-9]+)?[Ee]\+[0-9]{2,3}")
# The error values of spreadsheets: in English, then the usual ones in German, French, Spanish and Portuguese.
_ERROR_VALUE = re.compile(
    r"#(?:N/A|NAME\?|GETTING_DATA|(?:BLOCKED|BUSY|CALC|CONNECT|DIV/0|ERROR|FIELD|NULL|NUM|REF|SPILL|UNKNOWN|VALUE)!"
    r"|NV|N/D|¿?(?:NOME?|NOMBRE)\?|¡?(?:BEZUG|WERT|ZAHL|NOMBRE|VALEUR|VALOR|DIV/0|NUM|REF)!|#{2,})|(?:Err|Fehler):5[0-9]{2}"
)
# The formula with which exports protect leading zeros.
_AS_TEXT = re.compile(r'="([^"]*)"')
_TOTALS = ("Total", "TOTAL", "Totals", "Grand Total", "Sum")
_BOOLEANS = {"true": True, "false": False}


def load_csv(text: str) -> list[CsvRow]:
    """
    Return the entries in *text*, whose lines end with "\\n".

    Raises:
        ValueError: *text* is invalid or ambiguous. The message names the line and the cause.
    """
    skipped, delimiter = _find_header(text)
    rows = _rows(text, skipped, delimiter)
    line, header = next(rows)
    names = _names(header, line)
    entries, last_id = [], ""
    for line, cells in rows:
        # pandas saves its row numbers in a first column without a name.
        if not names[0] and cells and cells[0].isdecimal():
            cells[0] = ""
        # Concatenated files repeat the header.
        if any(cells) and cells != header:
            try:
                entries.append(_entry(names, cells, line, delimiter))
            except ValueError as error:
                raise ValueError(f"line {line} of the CSV table: {error}") from None
            last_id = cells[names.index("id")]
    if last_id in _TOTALS:
        raise ValueError(
            f'line {entries[-1].line} of the CSV table looks like totals; remove it, or write ="{last_id}"'
        )
    return entries


def _find_header(text: str) -> tuple[int, str]:
    """Return the number of lines before the header, and the delimiter."""
    for number, line in enumerate(islice(io.StringIO(text), TITLE_LINES_MAX + 1)):
        widths = {}
        for delimiter in _DELIMITERS:
            with contextlib.suppress(csv.Error):
                cells = next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))
                if "id" in (cell.strip().lower() for cell in cells):
                    widths[delimiter] = len(cells)
        found = [delimiter for delimiter, width in widths.items() if width > 1] or [*widths][:1]
        if len(found) > 1:
            raise ValueError(f"line {number + 1}, the CSV header, has the delimiters {found}; use only one")
        if found:
            return number, found[0]
    raise ValueError("it has no CSV header: expected a row with the column `id`, separated by , ; | or tabs")


def _rows(text: str, skipped: int, delimiter: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the first line number and the cells of each row."""
    # Spaces at the end of a line would count as text after a closing quote.
    lines = (
        line.rstrip(" \n") + "\n" if '" ' in line and line.rstrip(" \n")[-1] == '"' else line
        for line in io.StringIO(text)
    )
    reader = csv.reader(islice(lines, skipped, None), delimiter=delimiter, skipinitialspace=True, strict=True)
    line = skipped + 1
    try:
        for cells in reader:
            yield line, [cell.strip() for cell in cells]
            line = skipped + reader.line_num + 1
    except csv.Error as error:
        raise ValueError(f"line {line} is not valid CSV: {error}; check its quotes") from None


def _names(header: Sequence[str], line: int) -> list[str]:
    """Return the field name of each column. Built-in fields may be spelled like "URL" or "On Message"."""
    known = {"id", "kind", "weight", "overlap", *built_in_fields()}
    names = []
    for cell in header:
        field, dot, member = cell.partition(".")
        usual = "_".join(field.lower().split())
        names.append(usual + dot + member if usual in known else cell)
    seen, parents = set[str](), {_field_and_member(name)[0] for name in names if _field_and_member(name)[1]}
    for name in filter(None, names):
        if name in seen or name in parents:
            raise ValueError(f"line {line}, the CSV header, has the column {name[:80]!r} twice")
        seen.add(name)
    # Spreadsheets pad each row to the widest one.
    while not names[-1]:
        names.pop()
    return names


def _field_and_member(name: str) -> tuple[str, str]:
    field, _, member = name.partition(".")
    return (field, member) if field and member else (name, "")


def _entry(names: Sequence[str], cells: Sequence[str], line: int, delimiter: str) -> CsvRow:
    if cells[0].startswith("```"):
        raise ValueError("it is a Markdown code fence")
    if any(cells[len(names) :]):
        raise ValueError(f"it has more cells than the header's {len(names)}; quote each value that has a {delimiter!r}")
    if len(cells) < len(names):
        # Which cell is missing is unknown, and a footer or a truncated line must not become a resource.
        raise ValueError(
            f"it has {len(cells)} of {len(names)} cells; add a {delimiter!r} for each empty one, or remove it"
        )
    entry = CsvRow(line)
    for column, (name, cell) in enumerate(zip(names, cells, strict=False), 1):
        if not cell:
            continue
        if not name:
            raise ValueError(f"column {column} has a value, but no name in the header")
        if problem := _damage(name, cell):
            entry.problems[name] = problem
            continue
        if name == "id" and cell.startswith("#"):
            entry.warning = (
                f"line {line} lists the resource {cell[:80]!r}, because CSV has no comments; "
                'remove the row, or write the id as ="#..."'
            )
        field, member = _field_and_member(name)
        formula = _AS_TEXT.fullmatch(cell)
        text = formula[1] if formula else cell
        if member:
            entry.setdefault(field, {})[member] = text
        elif formula or name == "id":
            entry[name] = text
        elif _THOUSANDS.fullmatch(text):
            entry[name] = entry.ambiguous[name] = text
            if delimiter == "," and "." in text:
                entry[name], entry.written[name] = float(text), text
                entry.warning = entry.warning or (
                    f"line {line} has {text} in the column {name[:80]!r}, which is read as a decimal fraction; "
                    f"write {text.replace('.', '')} or {text}0"
                )
        else:
            # In a comma-separated file, "1,5" is more likely a list, unless the field needs a number.
            value = entry[name] = _value(text, has_decimal_comma=delimiter != "," or name in number_fields())
            if value is not text:
                entry.written[name] = text
    return entry


def _damage(name: str, cell: str) -> str:
    """Return why *cell* cannot be used in the column *name*, or ""."""
    if _ERROR_VALUE.fullmatch(cell):
        return f"is the spreadsheet error {cell[:80]}; fix it in the sheet"
    if _SCIENTIFIC.fullmatch(cell):
        return f"was rounded to {cell[:80]} by a spreadsheet; format the column as text, and enter the value again"
    return ambiguity_of(cell) if name in number_fields() and _THOUSANDS.fullmatch(cell) else ""


def _value(text: str, *, has_decimal_comma: bool) -> Any:
    if number := _NUMBER.fullmatch(text):
        if not number[1]:
            return int(text)
        return float(text.replace(",", ".")) if number[1] == "." or has_decimal_comma else text
    if text.startswith(("[", "{")):
        try:
            # In brackets, because a top-level array would be flattened.
            [(_, value)] = json_values(f"[{text}]", single=True)
            return value
        except RepeatedKey:
            raise ValueError("the JSON in a cell repeats a key") from None
        except ValueError:
            # A template, such as "{env:URL}".
            return text
    return _BOOLEANS.get(text.lower(), text)
