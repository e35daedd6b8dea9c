"""The example of a whole service, driven as its users do."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from pydrm.testing.ports import Ports
from tests.support.example_logs.checked import without_warnings
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[3]
PATIENCE_S = 60.0


class Service:
    def __init__(self, port: int, log: Path) -> None:
        self.log = log
        self._url = f"http://127.0.0.1:{port}"

    def ask(self, method: str, path: str) -> Any:
        request = urllib.request.Request(self._url + path, method=method)
        with urllib.request.urlopen(request, timeout=PATIENCE_S) as response:
            text = response.read().decode()
            return json.loads(text) if response.headers.get_content_type() == "application/json" else text

    def refuses(self, method: str, path: str) -> tuple[int, Any]:
        """Return the status and body of an error response."""
        with pytest.raises(urllib.error.HTTPError) as refused:
            self.ask(method, path)
        return refused.value.code, json.load(refused.value)

    def wait(self, path: str, good: Callable[[Any], object]) -> Any:
        """Repeat the request until the response satisfies *good*."""
        deadline_s = time.monotonic() + PATIENCE_S
        while True:
            try:
                if good(response := self.ask("GET", path)):
                    return response
            except (urllib.error.URLError, ConnectionError) as error:
                response = error
            assert time.monotonic() < deadline_s, response
            time.sleep(0.1)


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    with Ports() as ports, without_warnings("fastapi_service.py") as variables:
        port = ports.reserve()
        command = ["uvicorn", "--app-dir", str(ROOT / "examples"), "fastapi_service:app", "--workers", "2"]
        settings = {
            "EXCHANGE": f"ws://127.0.0.1:{port}/exchange/{{id}}",
            "TMPDIR": str(tmp_path),
        }
        command = [sys.executable, "-m", *command, "--port", str(port)]
        environment, log = os.environ | variables | settings, tmp_path / "log"
        with (
            log.open("wb") as stderr,
            subprocess.Popen(command, cwd=tmp_path, env=environment, stderr=stderr, start_new_session=True) as server,
        ):
            try:
                yield Service(port, log)
                server.send_signal(signal.SIGTERM)
                assert server.wait(PATIENCE_S) == 0
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(server.pid, signal.SIGKILL)


def test_the_service_follows_prices_through_any_of_its_workers(service: Service) -> None:
    service.wait("/drm/readyz", lambda answer: answer == "ok\n")
    wait_until(lambda: "and its callbacks; forwarding calls to it" in service.log.read_text())

    assert service.ask("POST", "/symbols/btc") == {"holder": "a"}
    service.wait("/symbols", lambda rows: rows[0]["state"] == "open" and rows[0]["price"])

    assert service.ask("PUT", "/symbols/btc/step?step=1000") == {"sent_by": "a"}
    service.wait("/symbols", lambda rows: rows[0]["price"] > 1000)
    assert 'pydrm_cluster_resources{state="open"} 1.0' in service.ask("GET", "/drm/metrics")

    assert service.refuses("PUT", "/symbols/eth/step?step=5") == (404, {"detail": "there is no resource 'eth'"})
    assert service.refuses("POST", "/symbols/e%0Ath")[0] == 422

    assert service.ask("DELETE", "/symbols/btc") == {"removed": ["btc"]}
    assert service.wait("/symbols", lambda rows: not rows) == []
