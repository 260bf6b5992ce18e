"""The server context is complete after construction."""

import random

import pytest
from twisted.internet.task import Clock

from hypercache.resp import ServerContext
from hypercache.resp.lua.environment import ScriptEnvironment
from hypercache.store import Keyspace
from tests.resp.exchange import EngineClient, NoClients


def context(**keywords) -> ServerContext:
    rng = random.Random(1)
    keywords = {"version": "0", "run_id": "0", "started_ms": 0, "report_failure": print} | keywords
    return ServerContext(password=b"", clients=NoClients(), keyspace=Keyspace(origin=1, rng=rng), rng=rng, sections={}, **keywords)


def test_constructor_gives_each_subsystem_its_clock():
    clock, slices = Clock(), Clock()
    server = context(clock=clock, timer=lambda: 1, scripts=ScriptEnvironment(clock=slices, seconds=lambda: 2))
    assert (server.channels.clock, server.trackers.clock, server.scheduler.clock) == (clock, clock, slices)
    assert (server.monitor.timer(), server.scripting.seconds()) == (1, 2)
    assert server.waiting is not None


def test_context_has_at_most_25_attributes():
    assert len(ServerContext.__slots__) <= 25


def test_assignment_to_an_unknown_attribute_fails():
    with pytest.raises(AttributeError, match="write_refusal"):
        EngineClient().server.write_refusal = "READONLY no"
