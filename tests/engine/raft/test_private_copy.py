"""What happens if PySyncObj is missing, incomplete, or behaves differently than expected."""

import pytest

from pydrm.engine.raft.messages import from_core
from pydrm.engine.raft.private_copy import PrivatePackage


def test_missing_package_raises_the_usual_import_error():
    with pytest.raises(ModuleNotFoundError, match="No module named 'not_installed'"):
        PrivatePackage("not_installed", without=())


def test_missing_module_raises_the_usual_import_error():
    with pytest.raises(ModuleNotFoundError, match=r"No module named 'pysyncobj\.missing'"):
        PrivatePackage("pysyncobj", without=()).module("missing")


def test_stubbed_module_has_every_attribute_except_special_ones():
    stub = PrivatePackage("pysyncobj", without=["journal"]).module("journal")

    assert stub.createJournal is None
    assert not hasattr(stub, "__path__")


def test_unknown_message_of_the_core_is_an_error():
    with pytest.raises(AssertionError, match="PySyncObj sends apply_command_response"):
        from_core({"type": "apply_command_response"}, 1)
