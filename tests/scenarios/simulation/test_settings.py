"""The settings of simulated nodes."""

import pytest

from pydrm import ConfigurationError, Resource, Temporary
from pydrm.config.config import Config
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.faults import live


@pytest.mark.parametrize(("quarantine", "assignments"), [(None, 1), (6, 2)])
def test_settings_replace_the_short_quarantine(quarantine, assignments):
    tokens = set()

    async def broken(hold):
        tokens.add(hold.token)
        raise Temporary("down")

    def set_up(drm, host):
        drm.handler("mine", broken)

    with SimulatedCluster(1, nodes=1, set_up=set_up, settings={"quarantine": quarantine}) as cluster:
        cluster.run(2)
        cluster.add(Resource("r", kind="mine"), via="a")
        cluster.run(10)

    assert len(tokens) == assignments


@pytest.mark.parametrize(("name", "value"), [("quarantin", 5), ("quarantine", -1), ("node", "x")])
def test_invalid_setting_is_rejected(name, value):
    with pytest.raises(ConfigurationError) as raised:
        SimulatedCluster(1, settings={name: value})

    assert raised.value.field == name


def test_production_profile_changes_no_default():
    configs = []

    live(0, nodes=1, profile="production", seconds=0, set_up=lambda drm, host: configs.append(drm._config))

    [config] = configs
    addressing = {name: getattr(config, name) for name in ("cluster", "node", "bind", "peers", "data_dir")}
    assert config == Config.load(**addressing)
