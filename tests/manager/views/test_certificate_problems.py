"""An expiring certificate in the status, the metrics and the probes."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from pydrm import Resource, ResourceManager
from pydrm.engine.disk.slow_disk import SlowDisk
from pydrm.engine.links.tls import Tls
from pydrm.testing.ports import Ports
from tests.engine.loops import on_a_loop
from tests.support.certificates import CLUSTER, DAY, Certificates
from tests.support.waiting import until


@pytest.mark.slow
@on_a_loop
@pytest.mark.parametrize("use", ["peers", "admin"])
async def test_expiring_certificate_hides_no_problem_and_fails_no_probe(tmp_path: Path, use: str):
    certificates = Certificates(tmp_path)
    certificates.make("a", since=-360 * DAY, until=5 * DAY)
    files = certificates.files("a")
    with Ports() as ports:
        address = f"127.0.0.1:{ports.reserve()}"
        settings: dict[str, Any] = {
            "peers": {"bind": address, "peers": {"a": address}},
            "admin": {"admin": address, "admin_tls": True},
        }[use]
        drm = ResourceManager.load(
            cluster=CLUSTER, node="a", tls_cert=files.cert, tls_key=files.key, tls_ca=files.ca, **settings
        )

        @drm.handler
        async def feed(hold):
            hold.ready()
            await asyncio.Event().wait()

        async with drm:
            await drm.add([Resource(id, kind="feed", apart="pair") for id in "xy"])
            problem = drm.status()["problem"]
            live, ready, metrics = [await drm.probes().answer(path) for path in ("/livez", "/readyz", "/metrics")]
            certificates.make("a")
            await until(lambda: "certificate" not in drm.status()["problem"])

    assert "anti-affinity" in problem
    assert "renew it with `pydrm certs node a --force`" in problem
    assert (live.status, ready.status) == (200, 200)
    assert 'pydrm_tls_expiry_timestamp_seconds{state="expiring"}' in metrics.body


@pytest.mark.slow
@on_a_loop
async def test_expired_certificate_does_not_hide_a_slow_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(SlowDisk, "problem", lambda self, now: "the disk is slow")
    certificates = Certificates(tmp_path)
    certificates.make("a")
    files = certificates.files("a")
    with Ports() as ports:
        address = f"127.0.0.1:{ports.reserve()}"
        tls = {"tls_cert": files.cert, "tls_key": files.key, "tls_ca": files.ca}
        async with ResourceManager.load(cluster=CLUSTER, node="a", bind=address, peers={"a": address}, **tls) as drm:
            monkeypatch.setattr(Tls, "is_over", lambda self, expires: True)
            await until(lambda: "has expired" in drm.status()["problem"])
            problem = drm.status()["problem"]

    assert "the disk is slow" in problem
    assert problem.count("this node's certificate") == 1
