"""The site made from these pages: `tox -e docs` writes it to .tox/docs/site."""

from __future__ import annotations

import re
from pathlib import Path

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util.nodes import make_refnode

from pydrm import __version__

project = "pydrm"
copyright = "the authors of pydrm"
version = release = __version__

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "sphinx.ext.viewcode", "sphinx_copybutton"]
myst_heading_anchors = 4
exclude_patterns = ["_build"]

html_theme = "furo"
html_title = f"pydrm {version}"
html_static_path = ["_static"]
html_css_files = ["site.css"]

autodoc_member_order = "bysource"
autodoc_typehints_format = "short"
napoleon_use_ivar = True
python_maximum_signature_line_length = 88
python_use_unqualified_type_names = True
# `name` in a docstring is a link where that name has an entry.
default_role = "py:obj"
# A command is copied without its prompt and its output.
copybutton_prompt_text = "$ "

# The variables that stand for a class in the guides.
VARIABLES = {"drm": "ResourceManager", "client": "Client", "hold": "Hold", "message": "Message"}
NAMESPACES = ("budgets", "replicas", "settings", "voters", "webhooks")
# One level of the recursive alias `Json`, as autodoc spells it out.
JSON = "None | bool | int | float | str | list[Json] | dict[str, Json]"


def setup(app: Sphinx) -> None:
    app.connect("source-read", complete_page)
    # Before napoleon, which reads what is below "Args:" and the like.
    app.connect("autodoc-process-docstring", mark_code, priority=400)
    app.connect("autodoc-process-docstring", list_keys, priority=300)
    app.connect("autodoc-process-docstring", join_names, priority=400)
    app.connect("autodoc-process-docstring", shorten_attribute_types, priority=600)
    app.connect("autodoc-process-signature", shorten_signature)
    app.connect("doctree-resolved", link_api_names)


def complete_page(app: Sphinx, page: str, source: list[str]) -> None:
    """Put into the site what readers of the plain pages have as a table or in a file of its own."""
    if page == "decisions/README":
        source[0] += "\n```{toctree}\n:hidden:\n:glob:\n\n0*\n```\n"
    elif page == "changes":
        changes = (Path(app.srcdir).parent / "CHANGELOG.md").read_text()
        source[0] = changes.replace("](docs/", "](").replace("](examples/", "](../examples/")


def link_api_names(app: Sphinx, tree: nodes.document, page: str) -> None:
    """Link names such as `Temporary` and `drm.add()` to the reference, so that the pages need no markup for it."""
    entries = {}
    for name, entry in app.env.domains["py"].objects.items():
        if found := re.search(r"\.([A-Z].*|[a-z]+_\w+)$", name):
            entries[found[1]] = entry
    for literal in list(tree.findall(nodes.literal)):
        name = re.match(r"(?:@|await |\[)?(?:pydrm\.)?([\w.]+)(?:\(.*|\])?$", literal.astext())
        if name is None or isinstance(literal.parent, (nodes.reference, nodes.title)):
            continue
        if literal.astext() == "event_id":  # the argument or field, not the function
            continue
        first, *rest = name[1].split(".")
        if page == "reference/manager" and isinstance(literal.parent.parent.parent.parent, nodes.section):
            first, rest = "drm", [first]  # the overview lists bare method names
        if len(rest) == 2 and first in VARIABLES and rest[0] in NAMESPACES:
            first, *rest = rest
        if rest:
            first = first.title() if first in NAMESPACES else VARIABLES.get(first, first)
        if (entry := entries.get(".".join([first, *rest]))) is not None:
            literal.replace_self(make_refnode(app.builder, page, entry.docname, entry.node_id, literal.deepcopy()))


def list_keys(app: Sphinx, what: str, name: str, thing: object, options: object, lines: list[str]) -> None:
    """Give every key of a result its type, and list those that need no description too."""
    if name == "pydrm.results":
        lines.clear()  # the page has its own introduction
    if what != "class" or not name.startswith("pydrm.results."):
        return
    types = {key: getattr(hint, "__forward_arg__", hint) for key, hint in thing.__annotations__.items()}
    if "Attributes:" not in lines:
        lines += ["", "Attributes:"]
    start = lines.index("Attributes:") + 1
    entries = {}
    for keys, text in re.findall(r"^    (\w+(?:, \w+)*):(.*(?:\n     .*)*)", "\n".join(lines[start:]), re.MULTILINE):
        first, *others = keys.split(", ")
        entries[first] = [keys.split(", "), text]
        entries |= dict.fromkeys(others)
    del lines[start:]
    for key in types:
        if entry := entries.get(key, [[key], ""]):
            keys, text = entry
            hints = [types[one] for one in keys]
            hint = hints[0] if len(set(hints)) == 1 else ", ".join(hints)
            lines += f"    {'/'.join(keys)} ({hint}):{text}".splitlines()
    lines.append("")


def shorten_signature(
    app: Sphinx, what: str, name: str, thing: object, options: object, arguments: str | None, result: str | None
) -> tuple[str | None, str | None]:
    return arguments and with_json_alias(arguments), result and with_json_alias(result)


def shorten_attribute_types(
    app: Sphinx, what: str, name: str, thing: object, options: object, lines: list[str]
) -> None:
    lines[:] = map(with_json_alias, lines)


def with_json_alias(text: str) -> str:
    while JSON in text:
        text = text.replace(JSON, "Json")
    # A union that begins with `str` doesn't repeat it.
    return text.replace(JSON.replace(" str |", ""), "Json")


def join_names(app: Sphinx, what: str, name: str, thing: object, options: object, lines: list[str]) -> None:
    """Keep attributes that share a description together. Sphinx would take all but the last for its type."""
    lines[:] = [re.sub(r"^    \w+(, \w+)+:", lambda names: names[0].replace(", ", "/"), line) for line in lines]


def mark_code(app: Sphinx, what: str, name: str, thing: object, options: object, lines: list[str]) -> None:
    """Mark indented paragraphs of a docstring as code, which plain docstrings do not need."""
    marked = []
    for number, line in enumerate(lines):
        is_first = number > 1 and not lines[number - 1] and lines[number - 2][:1].strip()
        if is_first and line.startswith("    "):
            marked += ["::", ""]
        marked.append(line)
    lines[:] = marked
