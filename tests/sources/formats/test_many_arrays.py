"""A document that consists of arrays is parsed like any other, but must not keep the GIL to its end."""

import json.decoder
from unittest.mock import Mock

import pytest

from pydrm.sources.formats import json_values
from pydrm.sources.formats.json_values import RepeatedKey, reject_repeated_keys


@pytest.mark.parametrize(("entry", "arrays_in_python"), [(b"[]", 201), (b'{"topics": []}', 0)])
def test_arrays_are_parsed_in_python_unless_objects_interrupt_them(entry, arrays_in_python, monkeypatch):
    monkeypatch.setattr(json_values, "_EXTRA_ARRAYS_MAX", 100)
    monkeypatch.setattr(json.decoder, "JSONArray", parse := Mock(wraps=json.decoder.JSONArray))

    with pytest.raises(RepeatedKey, match="line 2 repeats the key 'id' of line 1"):
        reject_repeated_keys(b"[" + (entry + b",") * 200 + b'{"id": 1,\n"id": 2}]', {"id"})

    assert parse.call_count == arrays_in_python
