"""Sets up Django with a temporary database. With pytest-django, use its `transactional_db` fixture instead."""

import os

import django
import pytest
from django.core.management import call_command
from django.db import connections
from django.test.utils import setup_databases, setup_test_environment, teardown_databases

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()


@pytest.fixture(scope="session")
def test_database(tmp_path_factory):
    if connections["default"].vendor == "sqlite":
        # In memory, concurrent writes would fail instead of waiting.
        connections["default"].settings_dict["TEST"]["NAME"] = str(tmp_path_factory.mktemp("inbox") / "test.db")
    setup_test_environment()
    created = setup_databases(verbosity=0, interactive=False)
    yield
    teardown_databases(created, verbosity=0)


@pytest.fixture(autouse=True)
def database(test_database):
    """The node's threads only see committed rows, so tests cannot run in a transaction."""
    yield
    call_command("flush", interactive=False)
