"""How a node's feeds share the memory for their buffered messages."""

from pydrm.handlers.delivery.space import FEED_BYTES, SPACE_BYTES, SPACE_BYTES_MAX, Space, cost_of

MIB = 2**20


class Feed:
    """Its messages take 1 MiB each."""

    def __init__(self, space, mebibytes, *, is_strict=False):
        self.space, self.bytes, self.is_strict = space, mebibytes * MIB, is_strict
        space.bytes += self.bytes
        space.enter(self)

    def overflow(self):
        self.bytes -= MIB
        self.space.bytes -= MIB
        return True


def test_largest_feeds_overflow_and_a_strict_one_never_does():
    space = Space()
    feeds = [Feed(space, 2), Feed(space, 40), Feed(space, 30), Feed(space, 30, is_strict=True)]

    space.trim()

    assert [feed.bytes // MIB for feed in feeds] == [2, 17, 17, 30]


def test_size_grows_with_the_feeds_up_to_its_limit_and_shrinks_once_they_have_caught_up():
    space = Space()
    feeds = [Feed(space, 1) for _ in range(300)]
    assert space.size == SPACE_BYTES_MAX

    sizes = []
    for feed in feeds[:-2]:
        feed.overflow()
        space.leave(feed)
        sizes.append(space.size)

    assert (sizes[200], sizes[-1]) == (SPACE_BYTES_MAX, SPACE_BYTES + FEED_BYTES)


def test_cost_includes_the_attributes_of_an_sdks_object():
    class Update:
        def __init__(self):
            self.text = "x" * MIB

    assert MIB < cost_of(Update()) < 2 * MIB
