"""Helpers that make stores read-only and record their content."""

from hypercache.values import encoded

REFUSAL = "READONLY the store is a standby"
REFUSED = f"-{REFUSAL}\r\n".encode()
ABORTED = f"EXECABORT Transaction discarded because of: {REFUSAL}"


def only(*names):
    """Return the argument of ``update`` that makes some stores read-only."""
    return lambda name: REFUSAL if name in names else ""


def content(store):
    """Return all that a write can change in a store."""
    records = {key: store.table.record(key) for key in store.keys()}  # noqa: SIM118 - not a dict
    return (
        {key: (bytes(encoded(value)), deadline, stamp, store.tags(key)) for key, (value, deadline, stamp) in records.items()},
        sorted(store.buried()),
        (store.floor, store.local_flushes, store.exchanges),
    )


def set_read_only(cluster, *names, numbers=None):
    """Make exactly these stores read-only in a simulated cluster, by default on all nodes and no proxy."""
    for number in numbers or cluster.running():
        machine = cluster.world.machines[number]
        machine.call_soon(machine.node.server.admission.read_only.update, only(*names) if names else None)
    cluster.run(0.001)


def copies(cluster, name="default"):
    """Return the content and the plug-in metadata of a store on each node, after replication."""
    cluster.run(0.05)
    nodes = map(cluster.node, cluster.running())
    return [(content(node.keyspace.named(name)), dict(node.server.cluster.metadata.entries(name, "search"))) for node in nodes]
