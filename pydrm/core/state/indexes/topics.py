"""
Topic validation, and `TopicIndex`, which finds the subscriptions that match a topic.

A topic is a sequence of dot-separated words. In a pattern, `*` matches one word and `#` matches zero or more (AMQP
0-9-1, section 3.1.3.3, "The Topic Exchange Type"). Patterns are stored in a trie, so the cost of a lookup depends on
the number of matches and the length of the topic, not on the number of subscriptions.
"""

from collections.abc import Iterator, Sequence

from pydrm.text.escaping import invisible_in

TOPIC_BYTES_MAX = 255

_ONE = "*"
_ANY = "#"


def topic_problem(topic: str, *, in_log: bool = False) -> str:
    """
    Return an error message if *topic* is invalid, otherwise "".

    Args:
        in_log: Skip `str.isprintable`, which depends on the Python version. The proposer has checked that.
    """
    return _problem(topic, wild=False, in_log=in_log)


def pattern_problem(pattern: str) -> str:
    """Return an error message if *pattern* is invalid, otherwise ""."""
    return _problem(pattern, wild=True)


def _problem(text: str, *, wild: bool, in_log: bool = False) -> str:
    if not text or invisible_in(text) or not (in_log or text.isprintable()) or " " in text:
        return "must be words with dots between them, without spaces or control characters"
    if len(text.encode(errors="replace")) > TOPIC_BYTES_MAX:
        return f"is longer than {TOPIC_BYTES_MAX} bytes"
    for word in text.split("."):
        if not word:
            return "has an empty word"
        if (_ONE in word or _ANY in word) and not (wild and word in (_ONE, _ANY)):
            return f"has the word {word!r}: " + (
                "* and # are words of their own" if wild else "* and # are for patterns"
            )
    return ""


class _Branch:
    """
    A node of the pattern trie.

    Attributes:
        any: Whether this branch represents `#`, which matches any number of words.
        branches: The next branches, by the pattern's next word.
        subscriptions: The subscriptions with a pattern that ends here.
    """

    __slots__ = ("any", "branches", "subscriptions")

    def __init__(self, any: bool = False) -> None:
        self.any = any
        self.branches: dict[str, _Branch] = {}
        self.subscriptions: dict[str, None] = {}


class TopicIndex:
    """
    The patterns of all subscriptions.

    Attributes:
        patterns: The patterns of each subscription, by its resource.
    """

    def __init__(self) -> None:
        self.patterns: dict[str, tuple[str, ...]] = {}
        self._exact: dict[str, dict[str, None]] = {}
        self._root = _Branch()

    def put(self, resource: str, patterns: Sequence[str]) -> None:
        """Subscribe *resource* to *patterns*, replacing its previous patterns."""
        if self.patterns.get(resource, ()) == tuple(patterns):
            return
        self.drop(resource)
        if patterns:
            self.patterns[resource] = tuple(patterns)
        for pattern in patterns:
            if _is_exact(pattern):
                self._exact.setdefault(pattern, {})[resource] = None
            else:
                self._path(pattern)[-1].subscriptions[resource] = None

    def drop(self, resource: str) -> None:
        for pattern in self.patterns.pop(resource, ()):
            if not _is_exact(pattern):
                self._prune(pattern, resource)
            elif pattern in self._exact:
                self._exact[pattern].pop(resource, None)
                if not self._exact[pattern]:
                    del self._exact[pattern]

    def match(self, topic: str, most: int) -> list[str] | None:
        """
        Return the sorted resources whose subscriptions match *topic*, or None if there are more than *most*.

        The search stops as soon as it has found too many.
        """
        found: dict[str, None] = {}
        for subscriptions in self._matching(topic):
            if len(subscriptions) > most:
                return None
            found.update(subscriptions)
            if len(found) > most:
                return None
        return sorted(found)

    def exceeds(self, topic: str, most: int) -> bool:
        """Return whether more than *most* subscriptions match *topic*. A wildcard in it counts as an ordinary word."""
        return self.estimate(topic) > most and self.match(topic, most) is None

    def estimate(self, topic: str) -> int:
        """Return how many subscriptions match *topic*, counting each once per matching pattern. Doesn't visit them."""
        return sum(map(len, self._matching(topic)))

    def _matching(self, topic: str) -> Iterator[dict[str, None]]:
        """Yield the subscriptions of each pattern that matches *topic*."""
        yield self._exact.get(topic, {})
        words = topic.split(".")
        # With several `#`, many paths lead to the same position; visit each only once.
        seen = set()
        places = [(self._root, 0)] if self._root.branches else []
        while places:
            branch, position = places.pop()
            if (id(branch), position) in seen:
                continue
            seen.add((id(branch), position))
            more = branch.branches
            if (child := more.get(_ANY)) is not None:
                places.append((child, position))
            if position == len(words):
                yield branch.subscriptions
                continue
            if branch.any:
                places.append((branch, position + 1))
            for word in (words[position], _ONE):
                if (child := more.get(word)) is not None:
                    places.append((child, position + 1))

    def _path(self, pattern: str) -> list[_Branch]:
        """Return the branches from the root to the end of *pattern*, creating missing ones."""
        path = [self._root]
        for word in pattern.split("."):
            branches = path[-1].branches
            if word not in branches:
                branches[word] = _Branch(any=word == _ANY)
            path.append(branches[word])
        return path

    def _prune(self, pattern: str, resource: str) -> None:
        path = self._path(pattern)
        path[-1].subscriptions.pop(resource, None)
        words = pattern.split(".")
        while words and not path[-1].subscriptions and not path[-1].branches:
            path.pop()
            del path[-1].branches[words.pop()]


def _is_exact(pattern: str) -> bool:
    return _ONE not in pattern and _ANY not in pattern
