"""The tutorial "A link per customer" shows the code of its example, and its commands work."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from pydrm.testing.ports import Ports
from pydrm.text import doc_pages
from tests.scenarios.docs.included import EXAMPLE, renewed, sections
from tests.scenarios.docs.pages import FENCE, INCLUDING_PAGE
from tests.support.servers import postgres, program
from tests.support.waiting import PATIENCE_S

TEXT = INCLUDING_PAGE.read_text()

# What the reader waits for, before the third and the fourth block of commands.
UNTIL_STARTED = """
until curl -sf -o /dev/null 127.0.0.1:8000/drm/readyz; do sleep 0.1; done
until curl -s -o /dev/null 127.0.0.1:9000; do sleep 0.1; done
"""
UNTIL_DELIVERED = """
until psql $DATABASE_URL -Atc 'select 1 from events, attempts' | grep -q 1; do sleep 0.1; done
until pydrm resources | grep -q '^backlog-table.* open '; do sleep 0.1; done
"""


def test_page_has_the_current_code() -> None:
    """`python -m tests.scenarios.docs.included` updates it."""
    assert renewed(TEXT) == TEXT


def test_code_fits_its_box() -> None:
    """The site shows 88 characters without scrolling."""
    assert [line for _, code in FENCE.findall(TEXT) for line in code.splitlines() if len(line) > 88] == []


def test_printed_page_has_every_section_but_the_last() -> None:
    printed = doc_pages.text_of("link-per-customer") or ""

    assert [heading for heading, code in sections().items() if code not in printed] == ["Other routes"]


@pytest.mark.slow
def test_commands_link_a_customer_and_deliver_an_event(tmp_path: Path) -> None:
    for name, package in [("curl", "curl"), ("psql", "postgresql")]:
        program(name, package)
    _install, start, click, look, _test = [code for language, code in FENCE.findall(TEXT) if language == "sh"]
    script = "\n".join([start, UNTIL_STARTED, click, "echo", UNTIL_DELIVERED, look])
    copy, log = shutil.copytree(EXAMPLE, tmp_path / "links"), tmp_path / "output"

    with postgres(tmp_path) as server, Ports() as ports, log.open("w") as output:
        free = {port: str(ports.reserve()) for port in ("8000", "8001", "9000")}
        script = re.sub(r"\b(8000|8001|9000)\b", lambda port: free[port[0]], script)
        environment = os.environ | {
            "DATABASE_URL": f"postgresql://postgres@127.0.0.1:{server.port}/postgres",
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
            "PYDRM_ADMIN": free["8001"],
            "PYDRM_LEASE_TTL": "60",
            "REDIRECT_URI": f"http://127.0.0.1:{free['8000']}/callback",
        }
        shell = subprocess.Popen(["sh", "-ec", script], cwd=copy, env=environment, stdout=output, process_group=0)
        try:
            assert shell.wait(PATIENCE_S) == 0
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)

    printed = log.read_text()
    assert '{"linked":1}' in printed
    assert re.findall(r"(?m)^(\S+) +\S+ +open ", printed) == ["backlog-table", "hook-1", "link-1:u1", "links"]
    assert json.dumps({"seq": 1}) in printed
    assert '"outcome":"delivered"' in printed
    assert '"DELETE /links/1 HTTP/1.1" 204' in printed
