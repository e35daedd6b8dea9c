"""
Runs the simulations in docs/testing-your-handlers.md.

tests/scenarios/docs/test_guides.py runs its other examples.
"""

from typing import Any

import pytest

from tests.scenarios.docs.pages import blocks

CODE = "\n".join(
    block.code for block in blocks("python") if block.page == "docs/testing-your-handlers.md" and "set_up" in block.code
)


def run(code: str, test: str) -> None:
    names: dict[str, Any] = {}
    code = code.replace("seeds=range(3)", "seeds=[0], seconds=5")
    exec(code.replace("cluster.verify() == []", "not cluster.verify(), cluster.verify()"), names)
    names[test]()


@pytest.mark.parametrize("test", ["test_random_faults", "test_a_late_response"])
def test_the_examples_pass(test: str):
    run(CODE, test)


def test_random_faults_catch_a_handler_that_neither_guards_nor_closes():
    careless = CODE.replace("connection.close()", "pass").replace("hold.guard(connection)", "pass")

    with pytest.raises(AssertionError, match="is held by"):
        run(careless, "test_random_faults")


def test_connecting_before_the_guard_is_reported_as_held_twice():
    connect, guard, attempt = "await connection.connect()", "hold.guard(connection)", "try:"
    careful = f"        {guard}\n        {attempt}\n            {connect}\n"
    careless = f"        {connect}\n        {guard}\n        {attempt}\n"
    assert CODE.count(careful) == 1

    with pytest.raises(AssertionError, match=r"r1 is held by . \(token \d+\) and . \(token \d+\)"):
        run(CODE.replace(careful, careless), "test_a_late_response")


@pytest.mark.parametrize("line", ["hold.guard(connection)", "connection.close()"])
def test_either_the_guard_or_the_close_is_enough_for_a_late_response(line: str):
    run(CODE.replace(line, "pass"), "test_a_late_response")
