"""
The printed commands for both manifests in real pods, judged by the third party's connection log.

The tests share a cluster and one installation of each manifest. Each test leaves its installation healthy.
"""

import contextlib
import functools
import json
import re
from collections.abc import Callable, Iterator

import pytest

from tests.scenarios.deploy_files.printed import DEPLOY, manual_commands
from tests.scenarios.platforms.kubernetes import Cluster, requirements, started_cluster
from tests.scenarios.platforms.kubernetes_example import (
    ADMIN_PORT,
    PROBES_PORT,
    Example,
    get,
    opened_example,
    save_images,
)

NAMED, REPLICAS = "kubernetes.yaml", "kubernetes-replicas.yaml"
RESTRICTED = "pod-security.kubernetes.io/enforce=restricted"


def manifests(*files: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("example", files, indirect=True)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    requirements()
    images = save_images(tmp_path_factory.mktemp("images"))
    with started_cluster(tmp_path_factory.mktemp("kubernetes"), images) as cluster:
        images.unlink()
        yield cluster


@pytest.fixture(scope="module")
def installed(cluster: Cluster) -> Iterator[Callable[[str], Example]]:
    """Installs a manifest when the first test needs it."""

    @functools.cache
    def install(file: str) -> Example:
        example = examples.enter_context(opened_example(cluster, file))
        example.set_image("orders:first")
        example.run(example.printed("kubectl create secret"))
        example.wait_until_healthy()
        example.add_resource()
        return example

    with contextlib.ExitStack() as examples:
        yield install


@pytest.fixture
def example(installed: Callable[[str], Example], request: pytest.FixtureRequest) -> Iterator[Example]:
    """A healthy installation. Afterwards it must heal unaided and have its state, with one holder throughout."""
    example = installed(request.param)
    example.wait_until_healthy()
    yield example
    example.wait_until_healthy()
    example.feeds.assert_one_holder()


def foundings(example: Example) -> list[str]:
    return [entry["happened"] for entry in example.client().history() if not entry["id"]]


def test_slow_start_is_not_killed(cluster: Cluster) -> None:
    """The imports take 40 s, and a liveness probe gives up after 30 s."""
    with opened_example(cluster, NAMED) as example:
        example.set_image("orders:slow")

        with example.running(example.printed("kubectl create secret")):
            example.wait(
                lambda: (
                    sum(pod.is_ready for pod in example.pods()) == example.pod_count
                    or any(pod.restarts for pod in example.pods())
                )
            )

        assert [pod.restarts for pod in example.pods()] == [0] * example.pod_count, example.describe()
        example.feeds.wait_until_held()


@manifests(NAMED, REPLICAS)
def test_first_start_serves_holders_and_metrics_and_protects_the_admin_api(example: Example) -> None:
    authorized = {"Authorization": f"Bearer {example.secret()['admin.token']}", "Host": "orders-0.orders:8001"}

    def shows_the_holders() -> bool:
        status, text = get(example.web_address(), "/holders")
        return status == 200 and json.loads(text) == example.feeds.holders()

    example.wait(shows_the_holders)
    for pod in example.pods():
        assert "pydrm_has_lease" in get(f"{pod.ip}:{PROBES_PORT}", "/metrics")[1]
        assert get(f"{pod.ip}:{ADMIN_PORT}", "/v1/status")[0] == 401
        assert json.loads(get(f"{pod.ip}:{ADMIN_PORT}", "/v1/status", **authorized)[1])["cluster"] == "orders"


@manifests(REPLICAS)
def test_first_start_of_replicas_is_reported(example: Example) -> None:
    metrics = "".join(get(f"{pod.ip}:{PROBES_PORT}", "/metrics")[1] for pod in example.pods())

    assert foundings(example) == ["formed"]
    assert 'pydrm_founded_timestamp_seconds{how="formed"}' in metrics
    assert "formed the empty cluster" in example.run("kubectl logs -l app=orders --tail -1")
    assert "orders" in example.run("kubectl exec deploy/orders -- pydrm status")


@manifests(NAMED, REPLICAS)
def test_repeated_first_commands_keep_the_secret(example: Example) -> None:
    before = example.secret()

    example.run(f"set +e\n{example.printed('kubectl create secret')}")

    assert example.secret() == before


@manifests(NAMED, REPLICAS)
def test_image_that_the_dockerfile_builds_needs_no_registry(example: Example) -> None:
    [image] = set(re.findall(r"^ +image: (\S+)", (DEPLOY / example.path.name).read_text(), re.MULTILINE))

    example.run(f"kubectl run version --image {image} --restart Never -- pydrm --version")
    example.wait(lambda: re.search("Completed|Err|BackOff", example.run("kubectl get pod version")))

    assert "Completed" in example.run("kubectl get pod version; kubectl delete pod version")


@manifests(NAMED, REPLICAS)
def test_pods_meet_the_restricted_security_level(example: Example) -> None:
    output = example.run(f"kubectl label namespace {example.directory.name} {RESTRICTED} --dry-run=server")

    assert "violate" not in output


@manifests(REPLICAS)
def test_printed_renewal_replaces_only_the_certificate(example: Example) -> None:
    [renew] = manual_commands("kubernetes.md", "certs replicas --force")
    before = example.secret()

    example.run(renew)

    after = example.secret()
    assert after.keys() == before.keys()
    assert {key for key in before if after[key] != before[key]} == {"replicas.pem", "replicas.key"}


@manifests(NAMED)
def test_restart_of_the_web_app_refuses_no_request(example: Example) -> None:
    with example.counted_responses() as responses:
        example.run("kubectl rollout restart deploy/orders-web; kubectl rollout status deploy/orders-web")
        example.wait_until_healthy()

    assert responses.keys() == {200}, responses


@manifests(NAMED, REPLICAS)
def test_printed_deploy_replaces_every_pod_and_refuses_no_request(example: Example) -> None:
    example.set_image("orders:second")

    with example.counted_responses() as responses:
        example.run(example.printed("kubectl apply"))
        serving = [pod.image for pod in example.pods() if pod.is_ready]
        example.wait_until_healthy()

    assert set(serving) == {"orders:second"}
    assert responses.keys() == {200}, responses
    assert {pod.machine for pod in example.pods()} == example.cluster.machines.keys()


@pytest.mark.parametrize(
    ("example", "image", "replaced"),
    [(NAMED, "orders:broken", {"orders-2"}), (REPLICAS, "orders:crashes-soon", set())],
    indirect=["example"],
    ids=[NAMED, REPLICAS],
)
def test_broken_release_stops_at_its_first_pod_and_is_rolled_back(
    example: Example, image: str, replaced: set[str]
) -> None:
    before, deploy = example.pods(), example.printed("kubectl apply")
    example.set_image(image)

    with example.running(deploy) as deploying:
        example.wait(lambda: any(pod.image == image and pod.restarts >= 2 for pod in example.pods()))
        example.feeds.wait_until_held()
        assert deploying.poll() is None
    example.run(example.printed("kubectl rollout undo"))
    example.set_image(before[0].image)
    example.wait(lambda: all(pod.image == before[0].image for pod in example.pods()))
    example.wait_until_healthy()

    assert {pod.name for pod in {*before} - {*example.pods()}} == replaced


@manifests(NAMED, REPLICAS)
def test_feeds_of_a_killed_container_reopen(example: Example) -> None:
    holder, connection = example.feeds.holders()["btc"], example.feeds.connections()["btc"]
    [killed] = [pod for pod in example.pods() if holder.startswith(pod.name)]

    example.kill(killed)

    example.wait(lambda: example.feeds.connections().get("btc", 0) > connection)


@manifests(REPLICAS)
def test_two_killed_replicas_return_with_their_votes(example: Example) -> None:
    example.kill(*example.pods()[:2])
    example.wait_until_healthy()

    assert foundings(example) == ["formed"]


def test_reboot_of_all_machines_keeps_the_state(cluster: Cluster, installed: Callable[[str], Example]) -> None:
    examples = [installed(NAMED), installed(REPLICAS)]
    last_connections = [max(example.feeds.connections().values()) for example in examples]

    cluster.power_off()
    cluster.boot()

    for example, last in zip(examples, last_connections, strict=True):
        example.feeds.wait_until_held(after=last)
        example.wait_until_healthy()
        example.feeds.assert_one_holder()
    assert foundings(installed(REPLICAS)) == ["formed"]


@manifests(NAMED)
def test_printed_recovery_restores_the_statefulset_from_one_volume(example: Example) -> None:
    """The namespace is restricted, because the commands start a pod of their own."""
    recover, start = manual_commands("voters.md", "kubectl")
    label = f"kubectl label namespace {example.directory.name}"
    example.run(f"{label} {RESTRICTED}")

    example.run(recover)
    assert example.feeds.holders() == {}
    example.run(start)
    example.wait_until_healthy()

    assert min(stay.token for stays in example.feeds.log().held().values() for stay in stays) > 2**32
    example.run(f"{label} {RESTRICTED.partition('=')[0]}-")
