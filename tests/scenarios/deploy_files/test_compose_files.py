"""
Quick checks for faults that only a real engine has shown.

tests/scenarios/platforms/test_compose.py runs the files.
"""

import subprocess
import tomllib
from urllib.parse import urlsplit

import pytest
import yaml

from tests.scenarios.deploy_files.printed import DEPLOY, header_commands, manual_commands

for_each_file = pytest.mark.parametrize("path", sorted(DEPLOY.glob("compose*.yaml")), ids=lambda path: path.stem)


def test_manual_prints_the_first_commands_of_the_header():
    assert manual_commands("deploying.md")[:2] == header_commands(DEPLOY / "compose.yaml")[:2]


@for_each_file
def test_no_volume_has_a_name_that_compose_reads_as_a_drive_letter(path):
    assert all(len(name) > 1 for name in yaml.safe_load(path.read_text()).get("volumes", ()))


@for_each_file
@pytest.mark.parametrize("before", [None, "OTHER=1\n"])
def test_first_command_stores_one_admin_token(tmp_path, path, before):
    file = tmp_path / "examples/deploy/.env"
    file.parent.mkdir(parents=True)
    if before:
        file.write_text(before)
    line = header_commands(path)[0].splitlines()[0]

    subprocess.run(["sh", "-c", line], cwd=tmp_path, check=True)
    first = file.read_text()
    subprocess.run(["sh", "-c", line], cwd=tmp_path, check=True)

    name, token = first.removeprefix(before or "").strip().split("=")
    assert (name, len(token)) == ("ORDERS_ADMIN_TOKEN", 64)
    assert first.startswith(before or "")
    assert file.read_text() == first


@for_each_file
def test_token_is_required_before_anything_changes(path):
    assert "${ORDERS_ADMIN_TOKEN:?" in yaml.safe_load(path.read_text())["x-token"]


@for_each_file
def test_feed_is_one_of_the_services(path):
    document = yaml.safe_load(path.read_text())
    [resource] = tomllib.loads(document["configs"]["pydrm.toml"]["content"])["pydrm"]["resources"]
    url = urlsplit(resource["url"])

    assert f"--port {url.port}" in document["services"][url.hostname]["command"]


def test_init_is_not_pasted_together_with_the_start():
    """It fails until all replicas listen."""
    [block] = [block for block in header_commands(DEPLOY / "compose-replicas.yaml") if "pydrm init" in block]

    assert "compose up" not in block


@for_each_file
def test_deploy_ends_with_the_status_of_its_first_failed_start(path):
    [deploy] = [block for block in header_commands(path)[1:] if "--build" in block]
    docker = 'docker() { [ "$2" = ps ] && seq 3 || { echo "$*" >&2; return 7; }; }\n'

    done = subprocess.run(["sh", "-c", docker + deploy], capture_output=True, text=True, check=False)

    assert done.returncode == 7
    assert [" up " in call for call in done.stderr.splitlines()] == [True]


def test_image_is_built_with_the_manual():
    """Error messages refer to `pydrm docs`."""
    lines = (DEPLOY / "Dockerfile").read_text().splitlines()

    assert {"docs", "CHANGELOG.md"} <= {word for line in lines if line.startswith("COPY ") for word in line.split()}


def test_web_app_configures_logging():
    assert 'logging.basicConfig(level="INFO")' in (DEPLOY / "web.py").read_text()
