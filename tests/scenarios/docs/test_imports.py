"""
Each page imports what its code uses. A reader would notice a missing exception only at the first failure.

This reads the code instead of running it, so it covers every branch, whatever names other tests supply.
"""

import ast
import builtins
import re
import symtable

import pytest

from tests.scenarios.docs.pages import blocks

# The reader's own objects, and those of another page. Never add a name that can be imported from a library.
LEFT_TO_THE_READER = re.compile(
    r"""
    drm | (load|save)_\w+
    | CLIENT_ID | CLIENT_SECRET | DATABASE_URL | DATABASES | TOKEN
    | database | db | sql | store | store_all | insert_trades | replace_copy | set_aside
    | Customer | Event | Link | Order | Review | Session
    | act | analyze | books | bot | cancel_subscription | client | delete_customer | delete_events | dp | entries_after
    | follow_changes | get | lines | listen_key | log_in | mailbox | renewing | send_mail | sign | start
    | on_event | on_message | on_trade | SHARDS | subscribe | wanted | watch_symbols
    """,
    re.VERBOSE,
)


class AnnotationsAsCode(ast.NodeTransformer):
    """Python's symbol table omits the annotations of local variables."""

    def visit_AnnAssign(self, node):
        return [node, ast.Expr(node.annotation)]


def undefined_in(code):
    """Return the names that *code* uses, but neither defines nor imports."""
    # In a function, `await` is valid, and only the undefined names are global.
    module = ast.parse("async def page(): pass")
    module.body[0].body = AnnotationsAsCode().visit(ast.parse(code)).body
    tables, names = symtable.symtable(ast.unparse(module), "page", "exec").get_children(), set()
    while tables:
        table = tables.pop()
        tables += table.get_children()
        names |= {symbol.get_name() for symbol in table.get_symbols() if symbol.is_global()}
    return names - vars(builtins).keys()


@pytest.mark.smoke
def test_pages_import_what_they_use():
    pages = {}
    for block in blocks("python"):
        pages[block.page] = pages.get(block.page, "") + block.code

    undefined = [(page, name) for page, code in pages.items() for name in sorted(undefined_in(code))]

    assert [(page, name) for page, name in undefined if not LEFT_TO_THE_READER.fullmatch(name)] == []


@pytest.mark.parametrize(
    "code",
    [
        "await missing.sleep(1)",
        "def callback():\n raise missing('why')",
        "def callback():\n try: pass\n except missing: pass",
        "def callback(message: missing): pass",
        "def callback() -> list[missing]: pass",
        "def callback():\n rows: missing = []",
        "class Source:\n def fetch(self): return [missing(row) for row in self.rows]",
        "def one():\n import missing\ndef another(): missing.time()",
    ],
)
def test_missing_import_is_found(code):
    assert undefined_in(code) == {"missing"}
    assert undefined_in(f"import missing\n{code}") == set()
