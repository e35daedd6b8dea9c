"""Cordons, drains, plans and moves by hand, as an operator has them."""

from __future__ import annotations

import json
import time
from pathlib import Path
from urllib.request import urlopen

from pydrm.cli.exits import Exit
from tests.acceptance.scene import LONG_TTL_S, PATIENCE_S, Scene, on_stage, with_app

SHARE = 30


def told(scene: Scene, *words: str) -> str:
    answer = scene.cluster["a"].cli(*words)
    assert answer.exit_code == Exit.OK, answer
    return answer.stdout


def stop(scene: Scene, name: str) -> None:
    scene.cluster[name].terminate()
    assert scene.cluster[name].wait(timeout_s=PATIENCE_S) == 0


def has_loads(scene: Scene, loads: dict[str, int]) -> bool:
    """Whether each node holds as many resources as *loads* says once all that move have arrived."""
    return scene.witness.wait_until(lambda diary: diary.loads([*loads]) == loads, timeout_s=PATIENCE_S)


def test_a_cordon_outlives_a_restart_of_its_node(tmp_path: Path):
    """Cordoned and restarted, b gets neither what is new nor what another node had."""
    with on_stage(tmp_path, resources=3 * SHARE, even_after_s=None) as scene:
        scene.start_all()
        told(scene, "cordon", "b")
        stop(scene, "b")
        scene.cluster.start("b")
        scene.cluster.wait_ready("b")

        added = [f"new{number}" for number in range(SHARE)]
        assert scene.add(added, at="a").exit_code == Exit.OK
        scene.wait_held(added)
        killed_s = scene.cluster["c"].kill()
        everything = [*scene.ids, *added]
        scene.settle(["a"], killed_s, everything)

        assert scene.held_by("b") == []
        told(scene, "uncordon", "b")
        told(scene, "balance")
        assert has_loads(scene, {"a": 2 * SHARE, "b": 2 * SHARE})
        scene.verify()


def test_a_drained_node_goes_on_without_its_resources(tmp_path: Path):
    with on_stage(tmp_path, resources=3 * SHARE, lease_ttl_s=LONG_TTL_S, even_after_s=None) as scene:
        scene.start_all()

        said = told(scene, "drain", "b", "--timeout", "60")

        assert "b is drained and cordoned" in said
        assert has_loads(scene, {"a": 45, "b": 0, "c": 45})
        assert scene.cluster["b"].running
        with urlopen(f"{scene.cluster.admins['b']}/readyz", timeout=PATIENCE_S) as ready:
            assert ready.status == 200
        seen = scene.cluster["b"].cli("resources")
        assert seen.exit_code == Exit.OK
        scene.verify()


def test_a_drain_names_what_a_handler_does_not_let_go_of(tmp_path: Path):
    """It is back soon after its time limit, and the rest has moved."""
    program = with_app("tests.acceptance.stubborn_app:set_up")
    with on_stage(tmp_path, resources=3, lease_ttl_s=LONG_TTL_S, program=program) as scene:
        scene.start_all()
        stubborn = "".join(json.dumps({"id": f"s{number}", "kind": "stubborn"}) for number in range(3))
        assert scene.cluster["a"].cli("add", "-", stdin=stubborn).exit_code == Exit.OK

        began_s = time.monotonic()
        answer = scene.cluster["a"].cli("drain", "b", "--timeout", "5")
        took_s = time.monotonic() - began_s

        assert answer.exit_code == Exit.TIMEOUT
        assert "b still holds 1 resource; the drain continues:\n  s" in answer.stderr
        assert "b cannot close it: the handler is still running" in answer.stderr
        assert 5 <= took_s < PATIENCE_S
        assert scene.held_by("b") == []


def test_a_stop_moves_what_the_plan_named(tmp_path: Path):
    with on_stage(tmp_path, resources=3 * SHARE, lease_ttl_s=LONG_TTL_S, even_after_s=None) as scene:
        scene.start_all()
        before = {stay.resource for stay in scene.held_by("a")}

        plan = json.loads(told(scene, "plan", "--without", "a", "--json"))
        stop(scene, "a")

        assert set(plan["ids"]) == before
        assert has_loads(scene, {name: SHARE + count for name, count in plan["to"].items()})
        refused = scene.cluster["b"].cli("plan", "--without", "b")
        assert refused.exit_code == Exit.UNSAFE
        assert "quorum would be lost" in refused.stdout
        scene.verify()


def test_a_resource_goes_to_the_named_node(tmp_path: Path):
    with on_stage(tmp_path, resources=3, lease_ttl_s=LONG_TTL_S) as scene:
        scene.start_all()
        [mine] = scene.held_by("a")

        told(scene, "move", mine.resource, "b")

        def is_there(node: str) -> bool:
            return scene.witness.wait_until(
                lambda diary: [stay.node for stay in diary.held().get(mine.resource, ())] == [node],
                timeout_s=PATIENCE_S,
            )

        assert is_there("b")
        assert "moved manually" in told(scene, "why", mine.resource)
        refused = scene.cluster["a"].cli("move", mine.resource, "x")
        assert (refused.exit_code, "there are a, b, c" in refused.stderr) == (Exit.CONFLICT, True)
        scene.verify()
