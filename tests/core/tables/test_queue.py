"""A queue yields assignments in order of their numbers after any insertions and removals."""

import threading
from random import Random

import pytest

from pydrm.core.state.records.assignments import Assignment, Phase
from pydrm.core.tables.queue import Queue


def waiting(number: int) -> Assignment:
    return Assignment(f"r{number}", 0, Phase.WAITING, ticket=number)


@pytest.mark.parametrize("highest", [50, 10_000, 10_000_000])
def test_queue_behaves_like_a_sorted_dict(highest: int):
    """Covers dense and sparse keys, in any order."""
    random = Random(highest)
    queue = Queue()
    model: dict[int, Assignment] = {}
    for _ in range(3000):
        number = random.randrange(highest)
        if random.random() < 0.6:
            queue.put(number, waiting(number))
            model[number] = waiting(number)
        elif model:
            number = random.choice(list(model))
            queue.drop(number)
            del model[number]
        if random.random() < 0.02:
            expected = sorted(model.items())
            assert queue.copy() == [assignment for _, assignment in expected]
            assert list(queue.items()) == expected
            assert list(queue.oldest_first()) == [assignment for _, assignment in expected]
            assert list(queue.newest_first()) == [assignment for _, assignment in reversed(expected)]

        assert len(queue) == len(model)
        assert queue.get(number) == model.get(number)


def test_an_item_that_is_put_again_keeps_its_place():
    """A report changes the assignment but not the time since which it is held."""
    queue = Queue()
    for number in (1, 2, 3):
        queue.put(number, waiting(number))

    queue.put(2, waiting(99))

    assert list(queue.oldest_first()) == [waiting(1), waiting(99), waiting(3)]
    assert len(queue) == 3


def test_a_missing_number_cannot_be_dropped():
    """That would mean the index is already corrupt."""
    queue = Queue()
    queue.put(1, waiting(1))

    with pytest.raises(KeyError):
        queue.drop(2)


def test_copy_is_safe_during_concurrent_writes():
    """A node that drains reads its remaining resources while the log is applied. The copy sorts only itself."""
    queue = Queue()
    done = threading.Event()

    def write() -> None:
        for round in range(40):
            for number in range(round * 500, round * 500 + 500, 1 if round % 2 else 7)[::-1]:
                queue.put(number, waiting(number))
            for number in [number for number, _ in queue.items()][:-300]:
                queue.drop(number)
        done.set()

    writer = threading.Thread(target=write)
    writer.start()
    while not done.is_set():
        tickets = [assignment.ticket for assignment in queue.copy()]
        assert tickets == sorted(set(tickets))
    writer.join()

    assert len(queue.copy()) == len(queue) == 300


def test_equality_is_independent_of_insertion_order():
    """The index of a replica that read a snapshot is compared with that of one that replayed the log."""
    one, other = Queue(), Queue()
    for number in (1, 40_000, 2):
        one.put(number, waiting(number))
    for number in (2, 40_000, 3, 1):
        other.put(number, waiting(number))

    assert one != other
    other.drop(3)
    assert one == other
    assert repr(one) == repr(other)
