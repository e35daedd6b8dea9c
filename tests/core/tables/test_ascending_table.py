"""Reading an `AscendingTable` in pages, while it changes."""

from itertools import islice

from hypothesis import given
from hypothesis import strategies as st

from pydrm.core.state.event_store import EventStore
from pydrm.core.state.records.events import Delivery, Event
from pydrm.core.tables.table import AscendingTable
from pydrm.manager.views.undelivered import page_of


@given(st.lists(st.tuples(st.sampled_from(["append", "append", "change", "drop", "read"]), st.integers(0, 20))))
def test_page_has_the_current_records(steps):
    table = AscendingTable()

    for number, (step, key) in enumerate(steps, 1):
        if step == "append":
            table.put(number, Delivery("hook", number))
        elif step == "change" and key in table:
            table.put(key, Delivery("hook", key, attempt=number))
        elif step == "drop":
            table.drop(key)
        else:
            assert list(islice(table.after(key), 3)) == [one for one in table.values() if one.event > key][:3]


def test_pages_of_a_backlog_share_one_copy(monkeypatch):
    store, copies = EventStore(), []
    for number in range(1, 1001):
        store.keep(Event(number, f"e{number}", "orders", b"", "text/plain"))
        store.put(Delivery("hook", number))
    for name in ("__iter__", "values"):
        method = getattr(dict, name)
        monkeypatch.setattr(AscendingTable, name, lambda table, method=method: copies.append(1) or method(table))

    listed = [0]
    while page := page_of(store, "hook", wanted=None, after=listed[-1], limit=10, max_bytes=0):
        listed += [event.number for _, event in page]

    assert listed == list(range(1001))
    assert len(copies) == 2  # the second shows that nothing has been added
