"""Apps return the results of calls from their routes, and pickle them in caches and task queues."""

import pickle

import attrs
import pytest
from fastapi.encoders import jsonable_encoder

from pydrm import results

CLASSES = [one for name in results.__all__ if attrs.has(one := getattr(results, name))]

# In 0.9.2, the classes had slots.
OLD_PICKLE = (
    b"\x80\x02cpydrm.results\nPublication\nq\x00)\x81q\x01}q\x02(X\x08\x00\x00\x00event_idq\x03X"
    b"\x02\x00\x00\x00e1q\x04X\x07\x00\x00\x00matchedq\x05K\x02X\t\x00\x00\x00duplicateq\x06\x89ub."
)


@pytest.fixture(params=CLASSES)
def result(request):
    return request.param(*attrs.fields_dict(request.param))


@pytest.mark.sampled(every=5)
def test_fastapi_encodes_result(result):
    assert jsonable_encoder([result]) == [attrs.asdict(result)]


def test_result_survives_pickling(result):
    assert attrs.asdict(pickle.loads(pickle.dumps(result))) == attrs.asdict(result)


def test_pickles_are_those_of_earlier_releases():
    publication = results.Publication("e1", 2, False)

    assert pickle.loads(OLD_PICKLE) == publication
    assert pickle.dumps(publication, protocol=2) == OLD_PICKLE
