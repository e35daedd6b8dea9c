"""Links with real sockets: an echo server at each end."""

import contextlib
import socket
import socketserver
import threading
import warnings
from collections.abc import Iterator

import pytest

from pydrm.engine.links.frames import Hello, encode_frame
from pydrm.testing.processes import ProcessCluster
from pydrm.testing.processes.links import Links, _NodeLinks
from tests.support.waiting import PATIENCE_S

SILENCE_S = 0.2  # what must not come is waited for this long


class Echo(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            while data := self.request.recv(1024):
                self.request.sendall(data)


class EchoServer(socketserver.ThreadingTCPServer):
    daemon_threads = True


@contextlib.contextmanager
def three_nodes(make: type[Links] = Links) -> Iterator[Links]:
    with contextlib.ExitStack() as closing:
        addresses = {}
        for name in "abc":
            server = closing.enter_context(EchoServer(("127.0.0.1", 0), Echo))
            thread = threading.Thread(target=server.serve_forever, args=(0.01,))
            thread.start()
            closing.callback(thread.join)
            closing.callback(server.shutdown)
            addresses[name] = f"127.0.0.1:{server.server_address[1]}"
        yield closing.enter_context(make(addresses))


def dial(links: Links, dialler: str, dialled: str) -> socket.socket:
    host, _, port = links.address(dialler, dialled).rpartition(":")
    return socket.create_connection((host, int(port)), timeout=PATIENCE_S)


def hears(connection: socket.socket, data: bytes) -> bool:
    """Return whether *data* arrives within a short timeout."""
    connection.settimeout(SILENCE_S)
    try:
        return connection.recv(1024) == data
    except TimeoutError:
        return False
    finally:
        connection.settimeout(PATIENCE_S)


def test_link_carries_bytes_both_ways() -> None:
    with three_nodes() as links, dial(links, "a", "b") as connection:
        connection.sendall(b"ping")

        assert connection.recv(1024) == b"ping"


def test_data_sent_during_a_partition_arrives_after_healing() -> None:
    with three_nodes() as links, dial(links, "a", "b") as connection:
        links.cut("a", "b")
        connection.sendall(b"ping")
        silent = not hears(connection, b"ping")

        links.heal()

        assert silent
        assert connection.recv(1024) == b"ping"


@pytest.mark.parametrize("direction", [("a", "b"), ("b", "a")])
def test_one_way_partition_blocks_only_that_direction(direction: tuple[str, str]) -> None:
    """Each direction is cut independently, whichever side dialled."""
    with three_nodes() as links, dial(links, "a", "b") as connection:
        connection.sendall(b"before")
        assert connection.recv(1024) == b"before"

        links.cut(*direction, one_way=True)
        connection.sendall(b"ping")
        silent = not hears(connection, b"ping")
        links.heal()

        assert silent
        assert connection.recv(1024) == b"ping"


def test_an_isolated_node_reaches_nobody_and_the_others_reach_each_other() -> None:
    with three_nodes() as links:
        links.isolate("a")

        with dial(links, "a", "b") as cut, dial(links, "c", "a") as cut_too, dial(links, "b", "c") as whole:
            for connection in (cut, cut_too, whole):
                connection.sendall(b"ping")

            assert whole.recv(1024) == b"ping"
            assert not hears(cut, b"ping")
            assert not hears(cut_too, b"ping")


def test_nodes_that_are_isolated_together_reach_each_other() -> None:
    with three_nodes() as links:
        links.isolate("a", "b")

        with dial(links, "a", "b") as whole, dial(links, "a", "c") as cut:
            whole.sendall(b"ping")
            cut.sendall(b"ping")

            assert whole.recv(1024) == b"ping"
            assert not hears(cut, b"ping")


def test_the_end_of_a_connection_is_passed_on() -> None:
    with three_nodes() as links, dial(links, "a", "b") as connection:
        connection.sendall(b"last")
        connection.shutdown(socket.SHUT_WR)

        assert connection.recv(1024) == b"last"
        assert connection.recv(1024) == b""


def test_a_dial_to_a_node_that_is_not_there_is_closed() -> None:
    with socket.create_server(("127.0.0.1", 0)) as gone:
        address = f"127.0.0.1:{gone.getsockname()[1]}"
    with Links({"a": "127.0.0.1:1", "b": address}) as links, dial(links, "a", "b") as connection:
        assert connection.recv(1024) == b""


def test_closing_ends_every_connection_also_cut_ones() -> None:
    with three_nodes() as links, dial(links, "a", "b") as connection, dial(links, "b", "a") as cut:
        links.cut("a", "b")

        links.close()

        assert connection.recv(1024) == b""
        assert cut.recv(1024) == b""
        with pytest.raises(ConnectionRefusedError):
            dial(links, "a", "b")


def hello_from(node):
    frame = encode_frame(Hello(1, "orders", node, "voter", "", "", 1, "", "", ()))
    return len(frame).to_bytes(4, "little") + frame


@pytest.mark.parametrize(("isolated", "connected"), ["ab", "ba"])
def test_cut_applies_to_the_node_that_dials_whichever_port_it_uses(isolated, connected):
    with three_nodes(_NodeLinks) as links, dial(links, "a", "c") as cut, dial(links, "a", "c") as whole:
        links.isolate(isolated)
        cut.sendall(hello_from(isolated))
        whole.sendall(hello_from(connected))

        assert whole.recv(1024) == hello_from(connected)
        assert not hears(cut, hello_from(isolated))
        links.heal()
        assert cut.recv(1024) == hello_from(isolated)


def test_node_without_links_shares_the_link_that_it_dials():
    with three_nodes(_NodeLinks) as links, dial(links, "a", "b") as connection:
        connection.sendall(hello_from("w"))
        assert connection.recv(1024) == hello_from("w")

        links.cut("a", "b")
        connection.sendall(b"late")
        assert not hears(connection, b"late")


@pytest.mark.parametrize("first", [b"\x01\0\0\0?", b"\x01"], ids=["garbage", "truncated"])
def test_unidentified_connection_is_closed_and_the_links_keep_working(first):
    with three_nodes(_NodeLinks) as links, dial(links, "a", "b") as unknown, dial(links, "a", "b") as known:
        unknown.sendall(first)
        unknown.shutdown(socket.SHUT_WR)
        assert unknown.recv(1024) == b""

        known.sendall(hello_from("a"))
        assert known.recv(1024) == hello_from("a")


def test_tls_passes_through():
    record_header = b"\x16\x03\x01\x02"
    with three_nodes(_NodeLinks) as links, dial(links, "a", "b") as connection:
        connection.sendall(record_header)

        assert connection.recv(1024) == record_header


def test_cut_warns_with_tls():
    with (
        ProcessCluster("abc", with_links=True, settings={"tls_cert": "node.pem"}) as cluster,
        pytest.warns(RuntimeWarning, match="with TLS, only the first leader"),
    ):
        cluster.links.isolate("b")


def test_warning_of_a_gap_is_shown_but_never_raised():
    with ProcessCluster("abc", with_links=True) as cluster:
        cluster.add_worker("w")

        with warnings.catch_warnings(record=True, action="error", category=RuntimeWarning) as shown:
            cluster.links.cut("a", "b")

    assert sum("w was added later" in str(warning.message) for warning in shown) == 1


def test_node_that_was_added_later_cannot_be_cut_off():
    with ProcessCluster("abc", with_links=True) as cluster:
        cluster.add_worker("w")

        with pytest.raises(KeyError, match="no link from w to a; the links connect a, b, c"):
            cluster.links.isolate("w")
        with pytest.warns(RuntimeWarning, match="w was added later"):
            cluster.links.isolate("a")
