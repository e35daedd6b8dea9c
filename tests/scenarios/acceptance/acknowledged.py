"""
Clients that add and remove resources continuously, and a record of the responses.

Each id is used once, so the outcome of a request can be read from the resources alone. An acknowledged add must be
present until its removal is requested. An acknowledged removal must stay absent, which detects an add that is applied
twice. A request without a response has an unknown outcome.
"""

import random
import threading
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import count

from pydrm.client.client import Client
from pydrm.core.state.records.resource import Resource
from pydrm.errors import ClusterRefused, DrmError

__all__ = ["Clients", "Ledger"]

REQUEST_TIMEOUT_S = 2.0
BATCH_MAX = 5
PAUSE_S = 0.01
REFUSED_PAUSE_S = 0.1


class Ledger:
    """
    The outcomes of all requests. Thread-safe.

    Attributes:
        there: Acknowledged as added, with no removal requested.
        gone: Acknowledged as removed.
        unknown: Requested, without a response.
        acknowledged: The number of acknowledged adds and removals, of one id each.
    """

    def __init__(self) -> None:
        self.there: set[str] = set()
        self.gone: set[str] = set()
        self.unknown: set[str] = set()
        self.acknowledged = 0
        self._lock = threading.Lock()
        self._wrong: list[str] = []

    def asked(self, ids: Collection[str]) -> None:
        """Record a request for *ids*. Their state is unknown until the response arrives."""
        with self._lock:
            self.unknown.update(ids)

    def take(self, most: int) -> list[str]:
        """Return up to the given number of present ids for the caller to remove."""
        with self._lock:
            taken = sorted(self.there)[:most]
            self.there.difference_update(taken)
            self.unknown.update(taken)
            return taken

    def added(self, ids: Collection[str]) -> None:
        self._answered(ids, self.there)

    def removed(self, ids: Collection[str]) -> None:
        self._answered(ids, self.gone)

    def contradicted(self, what: str) -> None:
        """Record a response that should have been impossible."""
        with self._lock:
            self._wrong.append(what)

    def came_to_rest(self, present: Collection[str]) -> None:
        """Resolve unknown outcomes after a quiet period: an id that is present now was added."""
        with self._lock:
            known = self.unknown.intersection(present)
            self.unknown -= known
            self.there |= known

    def problems(self, present: Sequence[str]) -> list[str]:
        """Describe how the ids *present* in the cluster contradict the recorded outcomes."""
        with self._lock:
            found = list(self._wrong)
            found += [f"{id} was acknowledged and is not there" for id in sorted(self.there.difference(present))]
            found += [f"{id} was removed and is there again" for id in sorted(self.gone.intersection(present))]
            asked_for = self.there | self.gone | self.unknown
            found += [f"{id} is there and nobody asked for it" for id in sorted(set(present) - asked_for)]
            found += [f"{id} is there twice" for id in sorted({id for id in present if present.count(id) > 1})]
            return found

    def _answered(self, ids: Collection[str], where: set[str]) -> None:
        with self._lock:
            self.unknown.difference_update(ids)
            where.update(ids)
            self.acknowledged += len(ids)


class Clients:
    """
    Some threads that add and remove through the admin API of any node, one request at a time each.

    They keep about *most* resources under management.
    """

    def __init__(
        self, ledger: Ledger, admins: Mapping[str, str], url: str, *, threads: int = 3, most: int = 60, seed: int = 0
    ) -> None:
        """*admins*: the URL of each node's admin API by name; *url*: that of the resources' third party."""
        self._ledger = ledger
        self._admins = admins
        self._url = url
        self._threads = threads
        self._max = most
        self._random = random.Random(seed)
        self._numbers = count(1)

    @contextmanager
    def at_work(self) -> Iterator[None]:
        """Run the clients during the block. On exit, each has received its response or given up."""
        over = threading.Event()
        rng = [random.Random(self._random.random()) for _ in range(self._threads)]
        threads = [threading.Thread(target=self._ask, args=(die, over)) for die in rng]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            over.set()
            for thread in threads:
                thread.join()

    def _ask(self, rng: random.Random, over: threading.Event) -> None:
        while not over.is_set():
            node = rng.choice(sorted(self._admins))
            client = Client(self._admins[node], timeout=REQUEST_TIMEOUT_S)
            ask = self._add if len(self._ledger.there) < self._max else self._remove
            try:
                ask(client, rng.randint(1, BATCH_MAX))
                over.wait(PAUSE_S)
            except DrmError as error:
                # A node that is killed may give no answer, or break off.
                if isinstance(error, ClusterRefused) or "bug" in str(error):
                    self._ledger.contradicted(f"{node} answered: {error}")
                over.wait(REFUSED_PAUSE_S)

    def _add(self, client: Client, size: int) -> None:
        ids = [f"n{next(self._numbers)}" for _ in range(size)]
        self._ledger.asked(ids)
        client.add(Resource(id, kind="websocket", url=self._url) for id in ids)
        self._ledger.added(ids)

    def _remove(self, client: Client, size: int) -> None:
        ids = self._ledger.take(size)
        if missing := set(ids).difference(client.remove(*ids)):
            self._ledger.contradicted(f"the cluster did not have {sorted(missing)}")
        self._ledger.removed(ids)
