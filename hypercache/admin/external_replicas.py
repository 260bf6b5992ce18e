"""The Redis and Valkey servers that follow the cluster, in the statistics of their gateway and in the report of `/cluster`."""

from collections import Counter
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.net.addresses import format_address

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.resp.external_replicas import ExternalReplicaReport


def external_replica_stats(reports: Iterable[ExternalReplicaReport]) -> dict[str, dict[str, Any]]:
    """Return a section of `/stats`: the fields of each report, by the replica's address."""
    stats: dict[str, dict[str, Any]] = {}
    counts: Counter[str] = Counter()
    for fields in sorted(map(msgspec.structs.asdict, reports), key=lambda fields: fields["state"] == "disconnected"):
        address = format_address(fields["ip"], fields["port"])
        counts[address] += 1
        # Replicas behind NAT can announce the same address, and Prometheus needs distinct labels.
        name = address if counts[address] == 1 else f"{address}#{counts[address]}"
        stats[name] = fields | {"online": int(fields["state"] == "online"), "lag_seconds": fields["lag_ms"] / 1000}
    return stats


def external_replicas_of(members: Iterable[dict[str, Any]]) -> Iterator[tuple[dict[str, Any], str, dict[str, Any]]]:
    """Yield the gateway, the address and the statistics of each replica in the reports of the members."""
    for member in members:
        for address, replica in (member["report"] or {}).get("external_replicas", {}).items():
            yield member, address, replica
