"""`Workload`: the connections and messages of one figure, which the server and both clients get as an argument."""

import attrs


@attrs.frozen
class Workload:
    """
    Attributes:
        size: The bytes of a message, which is JSON.
        burst: How many messages each connection gets at once. A message costs less if more arrive together.
        bursts: How many bursts make a round.
        decodes: Whether the client parses the JSON.
        blocks: Whether the callback is a plain `def`.
    """

    connections: int = 100
    size: int = 100
    burst: int = 16
    bursts: int = 8
    tls: bool = False
    compresses: bool = False
    decodes: bool = False
    blocks: bool = False
