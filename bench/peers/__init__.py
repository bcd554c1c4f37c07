"""Competing frameworks (peers) for the benchmark, each set up as its own documentation recommends.

Every peer takes the same bodies from the same queue, and computes the same features and the same model through
`bench.recipe`. Every peer also completes jobs in the same way: store the result in Redis (`SET NX EX`), publish reply
and event with confirms, then acknowledge.

| module | contents |
|---|---|
| `peer` | `Peer`, its environment and its commands |
| `queue_peers`, `serving_peers` | the peers, with their settings and the reasons for them |
| `outcomes`, `bridge`, `dialects`, `launch` | code shared by the peers' processes |
| one directory per peer | its requirements and program |

`python -m bench --quick --workloads tiny --peers NAME` tries a peer.
"""

from collections.abc import Sequence
from typing import Final

from bench.peers.peer import Peer, PeerUnavailable, RunSettings, Wire
from bench.peers.queue_peers import QUEUE_PEERS
from bench.peers.serving_peers import SERVING_PEERS

__all__ = ["PEERS", "Peer", "PeerUnavailable", "RunSettings", "Wire"]

PEERS: Final[Sequence[Peer]] = (*QUEUE_PEERS, *SERVING_PEERS)
