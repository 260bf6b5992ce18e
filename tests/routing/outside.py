"""Sends ReplicateData from outside to the members of a simulated cluster."""

from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.defer import maybeDeferred

from hypercache.changes.stamps import make_stamp
from hypercache.wire import Extension, More, Operation
from hypercache.wire.messages import ReplicateData


def change(key, value, store="", ttl_ms=0):
    """Return a SET, or a DELETE if ``value`` is None."""
    return ReplicateData(Operation.DELETE if value is None else Operation.SET, ttl_ms * 1_000_000, store, key, value or b"")


def stamp_at(cluster, after_ms, writer=101):
    """Return a stamp relative to the cluster's present time."""
    return make_stamp(int(cluster.world.machines[1].wall() * 1000) + after_ms, writer)


def send(cluster, number, message, stamp=0, vector=None, *, link=None, trace=None):
    """Send a message, and return a list that gets its response."""
    machine, responses = cluster.world.machines[number], []
    handler = machine.node.cluster_port.peers.router.handler_for(ReplicateData.TYPE)
    extension = Extension(1, stamp=stamp, more=More(version_vector=vector)) if stamp else None
    context = SimpleNamespace(link=link or Mock(member=False), extension=extension, stream=None, trace=trace)
    machine.call_soon(lambda: maybeDeferred(handler.handle, context, message).addBoth(responses.append))
    return responses


def write(cluster, *arguments, **options):
    """Like `send`, and wait for the response."""
    responses = send(cluster, *arguments, **options)
    cluster.wait(lambda: responses, step=0.001)
    return responses[0]


def copies(cluster, key, store="default"):
    """Return the value of a key on each running node."""
    records = (cluster.node(number).keyspace.named(store).record(key) for number in cluster.running())
    return [record and record.value for record in records]
