"""The commands of both Compose examples, as printed, on a real engine. The tests of an example share its containers."""

import contextlib
import json
import shlex
import sys

import pytest

from tests.scenarios.deploy_files.printed import manual_commands
from tests.scenarios.platforms.compose import Example
from tests.scenarios.platforms.docker import started_engine
from tests.scenarios.platforms.feeds import IDS, eventually

SET_UP = "def set_up("
OLD_FEED = """      [[pydrm.resources]]
      id = "old"
      kind = "websocket"
      url = "ws://feed:9000/r/{id}?node={node}&token={token}"
      on_message = "trades"

"""
FIRST_FEED = '      [[pydrm.resources]]\n      id = "btc"'


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with started_engine(tmp_path_factory.mktemp("docker")) as started:
        yield started


@pytest.fixture(scope="class")
def orders(request, engine, tmp_path_factory):
    """The example of the test's class, after its printed first start."""
    file = request.cls.file
    with contextlib.closing(Example(engine, tmp_path_factory.mktemp("compose") / "clone", file)) as example:
        example.edit(file, FIRST_FEED, OLD_FEED + FIRST_FEED)
        request.cls.start(example)
        yield example


@pytest.fixture(autouse=True)
def _healthy_with_one_holder(orders):
    wait_until_healthy(orders)
    yield
    orders.feeds.assert_one_holder()


class Deployed:
    """What holds for both examples. A subclass has the commands to `start` and `deploy` its `file`."""

    def test_first_start_delivers_messages(self, orders):
        eventually(lambda: "| btc " in orders.compose("logs"))

        port = orders.compose(f"port {self.service} 8000").strip()
        eventually(lambda: json.loads(get(orders, f"http://{port}/holders")) == orders.feeds.holders())

    def test_only_the_admin_api_needs_the_token(self, orders):
        inside = f"docker exec {orders.nodes()[0]} python"

        assert "pydrm_has_lease 1" in get(orders, f"http://{self.service}:8002/metrics", python=inside)
        assert "HTTP Error 401" in get(orders, f"http://{self.service}:8001/v1/status", python=inside, check=False)

    def test_image_has_the_manual_that_errors_refer_to(self, orders):
        assert "pydrm recover" in orders.compose(f"exec {self.service} pydrm docs voters")

    def test_deploy_without_the_token_changes_nothing(self, orders):
        before, file = orders.nodes(), orders.directory / "examples/deploy/.env"
        away = file.rename(file.with_name("away"))

        done = self.deploy(orders, check=False)

        away.rename(file)
        assert done.returncode != 0
        assert "put it into .env" in done.stdout
        assert orders.nodes() == before

    def test_deploy_applies_new_code_and_settings(self, orders):
        before, tokens = orders.nodes(), fencing_tokens(orders)
        orders.edit("callbacks.py", SET_UP, f"RELEASE = 2\n{SET_UP}")
        orders.edit(self.file, OLD_FEED, "")

        self.deploy(orders)

        assert_state_is_kept(orders, tokens)
        eventually(lambda: orders.feeds.holders().keys() == set(IDS))
        assert len(orders.nodes()) == len(before)
        for node in orders.nodes():
            assert "RELEASE = 2" in orders.run(f"docker exec {node} cat callbacks.py").stdout

    @pytest.mark.parametrize("victims", ["holder", "all"])
    def test_crashed_nodes_return(self, orders, victims):
        holder, tokens = orders.feeds.holders()["btc"], fencing_tokens(orders)
        crashing = [node for node in orders.nodes() if victims == "all" or name_of(orders, node) == holder]
        assert crashing

        # Docker doesn't restart a container after `docker kill`.
        kill = "sh -c 'kill -KILL $(cat /proc/1/task/1/children)'"
        orders.run("".join(f"docker exec {node} {kill} & " for node in crashing) + "wait")

        assert_state_is_kept(orders, tokens if victims == "all" else {"btc": tokens["btc"]})

    @pytest.mark.parametrize("commands", [("stop", "start"), ("up --detach --force-recreate",)], ids=["stop", "up"])
    def test_restart_of_everything_keeps_the_state(self, orders, commands):
        tokens = fencing_tokens(orders)

        for command in commands:
            orders.compose(command)

        assert_state_is_kept(orders, tokens)


class TestNamedVoters(Deployed):
    file, service = "compose.yaml", "web"

    @staticmethod
    def start(orders):
        orders.run(manual_commands("deploying.md")[0])

    def deploy(self, orders, *, check=True):
        return orders.run(orders.printed("--force-recreate"), check=check)

    def test_printed_command_shows_an_open_feed(self, orders):
        def row():
            return next(
                line for line in orders.run(orders.printed("pydrm resources")).stdout.splitlines() if "btc" in line
            )

        eventually(lambda: "open" in row().split(), row)

    def test_broken_release_stops_one_voter(self, orders):
        before = orders.nodes()

        with orders.broken_release():
            assert self.deploy(orders, check=False).returncode != 0

        orders.feeds.wait_until_held(not_by="a".__eq__)
        assert len(set(before) - set(orders.nodes())) == 1
        self.deploy(orders)
        wait_until_healthy(orders)


class TestIdenticalReplicas(Deployed):
    file, service = "compose-replicas.yaml", "orders"

    @staticmethod
    def start(orders):
        orders.run(orders.printed("up --build --detach"))
        eventually(lambda: orders.run(in_same_shell(orders, "pydrm init"), check=False).returncode == 0)

    def deploy(self, orders, *, check=True):
        return orders.run(orders.printed("orders=6"), check=check)

    def test_broken_release_leaves_the_old_replicas(self, orders):
        before = orders.nodes()

        with orders.broken_release():
            assert self.deploy(orders, check=False).returncode != 0

        orders.feeds.wait_until_held()
        # With six containers, a second attempt could start none and remove all.
        assert self.deploy(orders, check=False).returncode != 0
        assert len(orders.nodes()) == 6
        orders.run(in_same_shell(orders, "orders=3"))
        assert orders.nodes() == before


def in_same_shell(orders, containing):
    """Return a block of the header that follows another, whose variables it needs."""
    exports = [line for line in orders.printed("up --build --detach").splitlines() if line.startswith("export ")]
    return "\n".join([*exports, orders.printed(containing)])


def get(orders, url, *, python=sys.executable, check=True):
    program = "import sys, urllib.request as r; print(r.urlopen(sys.argv[1]).read().decode())"
    return orders.run(f"{python} -c {shlex.quote(program)} {url}", check=check).stdout


def name_of(orders, container):
    return json.loads(orders.run(f"docker exec {container} pydrm status --json").stdout)["node"]


def fencing_tokens(orders):
    """Return the token of each feed's newest connection."""
    return {stay.resource: stay.token for stay in orders.feeds.log().stays() if stay.resource in IDS}


def wait_until_healthy(orders):
    def states():
        return orders.compose("ps --all --format '{{.Service}} {{.Health}}'")

    eventually(lambda: states().count(" healthy") == len(orders.nodes()), lambda: states() + orders.compose("logs"))
    orders.feeds.wait_until_held()


def assert_state_is_kept(orders, before):
    """Wait until each of these feeds has a higher fencing token. A cluster without its state would repeat them."""

    def are_higher():
        now = fencing_tokens(orders)
        return all(now.get(id, 0) > token for id, token in before.items())

    eventually(are_higher, lambda: f"before: {before}; now: {fencing_tokens(orders)}")
    wait_until_healthy(orders)
