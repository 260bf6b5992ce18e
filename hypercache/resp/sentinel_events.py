"""The events that Redis Sentinel publishes, derived from two successive states of a master.

Clients need different ones. ioredis, Jedis and go-redis follow ``+switch-master``. node-redis asks again after ``+sdown`` or
``+slave``, and does not hear ``+switch-master``. Lettuce and rueidis also follow the events of replicas and of other Sentinels.
"""

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from hypercache.resp.topology import format_node_id

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from hypercache.resp.sentinel import Instance, Quorum
    from hypercache.resp.session import Session

SWITCH_MASTER: Final = b"+switch-master"

EVENT_CHANNELS: Final = frozenset(
    b"""
    +switch-master +sdown -sdown +odown -odown +slave +sentinel +try-failover +promoted-slave +failover-end
    +reboot +reset-master +elected-leader +new-epoch +role-change +convert-to-slave +slave-reconf-done +replica-reconf-done
    """.split()
)
"""The channels that a node publishes on, then the others that Sentinel clients act on."""

RESERVED_CHANNEL: Final = "ERR this channel is reserved for Sentinel events, and a Sentinel client would act on this message"

_SWITCH: Final = re.compile(rb"(?:[^ ]* ){4}\+?\d")
"""``name old-host old-port host port``. Clients connect to the last two."""
_INSTANCE: Final = re.compile(rb"(?:master|slave|replica|sentinel) (?:[^ ]* ){2}\+?\d")
"""``type name host port``, with which the other events begin."""
_PARSED: Final = re.compile(rb"(?:master|slave|sentinel)(?: |\Z)")
"""rueidis and Lettuce take a message with such a first word for an event. Lettuce also looks for ``@ name`` anywhere in it."""
_UNPARSED_CHANNELS: Final = (SWITCH_MASTER, b"+sentinel")
"""ioredis disconnects at any message on the first. rueidis takes any on the second for an address, and panics if it is short."""


@dataclass(frozen=True)
class MasterState:
    """What a node knows about one store."""

    primary: Instance  # the last known one
    holders: Mapping[int, Instance]  # by node ID
    nodes: Mapping[int, Instance]  # all cache nodes, by ID

    def seen_by(self, session: Session) -> MasterState:
        """Return the state with the hosts at which a client reaches the nodes."""
        holders, nodes = ({key: each.seen_by(session) for key, each in found.items()} for found in (self.holders, self.nodes))
        return MasterState(self.primary.seen_by(session), holders, nodes)


def events(name: str, before: MasterState, after: MasterState, own_id: int, quorum: Quorum) -> Iterator[tuple[bytes, str]]:
    """Yield the channel and the message of each event, in Sentinel's order and format."""
    old, new = before.primary, after.primary
    master = f"master {_address(name, old)}"
    for node_id, node in after.nodes.items():
        known = before.nodes.get(node_id)
        if node_id == own_id or (known is not None and known.is_up == node.is_up):
            continue
        channel = b"+sentinel" if known is None else b"-sdown" if node.is_up else b"+sdown"
        if known is not None and node_id == old.node_id:
            yield channel, master
        elif known is not None and node_id in before.holders:
            yield channel, _replica(node, name, old)
        yield channel, f"sentinel {_address(format_node_id(node_id).decode(), node)} @ {_address(name, old)}"

    is_switch = (old.host, old.port) != (new.host, new.port)
    if is_switch:
        has_failed = not after.nodes.get(old.node_id, old).is_up
        if has_failed:
            yield b"+odown", f"{master} #quorum {quorum.reachable}/{quorum.majority}"
        yield b"+try-failover", master
        yield b"+promoted-slave", _replica(new, name, old)
        if has_failed:
            yield b"-odown", master
        yield b"+failover-end", master
        yield SWITCH_MASTER, f"{_address(name, old)} {new.host} {new.port}"

    for node_id, node in after.holders.items():
        if node_id != new.node_id and (is_switch or node_id not in before.holders):
            yield b"+slave", _replica(node, name, new)
            if not node.is_up:
                yield b"+sdown", _replica(node, name, new)


def is_event(channel: bytes, message: bytes, *, has_clients: bool) -> bool:
    """Return True if a Sentinel client would act on a message, so that no client may publish it.

    That is any message in the format of an event. Clients parse loosely, so it is more if the cluster ``has_clients`` of Sentinel.
    """
    if channel not in EVENT_CHANNELS:
        return False
    if has_clients and (channel in _UNPARSED_CHANNELS or _PARSED.match(message) or b"@ " in message):
        return True
    return bool((_SWITCH if channel == SWITCH_MASTER else _INSTANCE).match(message))


def label(node: Instance) -> str:
    """Return the name of a replica, which is its address."""
    return f"[{node.host}]:{node.port}" if ":" in node.host else f"{node.host}:{node.port}"


def _address(name: str, node: Instance) -> str:
    return f"{name} {node.host} {node.port}"


def _replica(node: Instance, name: str, primary: Instance) -> str:
    return f"slave {_address(label(node), node)} @ {_address(name, primary)}"
