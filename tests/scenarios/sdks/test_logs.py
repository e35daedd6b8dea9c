"""No wrapper in examples/sdks logs a warning on a healthy run, and neither does its SDK."""

import logging

import pytest

from tests.scenarios.docs.pages import ROOT
from tests.scenarios.sdks.bots import WRAPPERS, run
from tests.support.example_logs.checked import OVERLOAD

KINDS = {name: kind for kind, name in WRAPPERS.items()}


@pytest.mark.parametrize("example", sorted(path.stem for path in ROOT.glob("examples/sdks/*.py")))
def test_wrapper_starts_receives_and_stops_without_a_warning(example, caplog):
    async def scenario(bots):
        await bots.start()
        await bots.verify()
        await bots.drm.stop()

    run(scenario, KINDS[example])

    logged = [one for one in caplog.records if one.levelno >= logging.WARNING]
    assert [one.getMessage() for one in logged if getattr(one, "event_name", "") not in OVERLOAD] == []
