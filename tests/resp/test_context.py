"""The server context is complete after construction, and keeps its released attributes."""

from __future__ import annotations

import random
from operator import attrgetter

from twisted.internet.task import Clock

from hypercache.former_names.attributes import ATTRIBUTES
from hypercache.listeners import Listeners
from hypercache.resp import ServerContext
from hypercache.resp.lua.environment import ScriptEnvironment
from hypercache.store import Keyspace
from tests.resp.exchange import EngineClient, NoClients

RELEASED = """
auto_sharding barrier busy_primaries channels choose_engine clients commands_processed copies core count_error
count_error_in_script database_map error_replies errors events fill_leases halts keys_per_slot keyspace last_error libraries
members microseconds monitor near note_error output_max overrides packing parameters password pause_until_ms pause_writes_only
plugin_writes processed protocol_errors rates redis_version report_failure rng router run_id saving scheduler scripting sections
sentinel set_unsupported settle standalone started_ms steps stores stores_by_number table targets topology tracer trackers
unsupported users uses_legacy_rules value_max_bytes version waiting wall write_refusal channels.came channels.changed
channels.clock channels.elsewhere channels.fan_out channels.has_remote_subscribers channels.notify_node channels.remote_count
channels.remote_names scripting.allows_noscript scripting.busy_after scripting.functions scripting.key_locks scripting.on_loaded
scripting.scripts scripting.seconds scripting.warn scripting.write_log scheduler.abandoned scheduler.closed scheduler.entry
scheduler.on_end scheduler.on_idle scheduler.suspended scheduler.switch sentinel.advertised sentinel.cluster sentinel.names
sentinel.requires_auth sentinel.shows_actual_role trackers.catch_up trackers.clock trackers.elsewhere trackers.here
trackers.prefixes trackers.watchers trackers.writer scheduler.clock monitor.timer
"""
"""What a plug-in could reach from ``session.server`` in release 4654dcb1."""

RELEASED_KEYWORDS = """
version run_id started_ms report_failure tracer targets steps fill_leases output_max
stores auto_sharding members libraries barrier router topology near saving wall
"""


def context(**keywords) -> ServerContext:
    rng = random.Random(1)
    keywords = {"version": "0", "run_id": "0", "started_ms": 0, "report_failure": print} | keywords
    return ServerContext(password=b"", clients=NoClients(), keyspace=Keyspace(origin=1, rng=rng), rng=rng, sections={}, **keywords)


def test_every_released_attribute_can_be_read_and_assigned():
    moved = ATTRIBUTES["resp.context"]["ServerContext"]
    for path in RELEASED.split():
        server, value = context(), b"new"
        part, _, name = path.rpartition(".")
        owner = getattr(server, part) if part else server
        if isinstance(getattr(owner, name), Listeners):
            calls = []
            setattr(owner, name, calls.append)
            getattr(owner, name)(value)
            assert calls == [value], path
            continue
        assert getattr(owner, name) != value, path
        setattr(owner, name, value)
        assert getattr(owner, name) == attrgetter(moved.get(path, path))(server) == value, path


def test_every_released_keyword_sets_its_attribute():
    keywords = {name: object() for name in RELEASED_KEYWORDS.split()}
    server = context(**keywords)
    assert {name: getattr(server, name) for name in keywords} == keywords


def test_assignment_to_a_released_attribute_takes_effect_on_that_server_only():
    client, other = EngineClient(), EngineClient()
    client.server.channels.has_remote_subscribers = lambda kind, channel: True
    client.server.channels.elsewhere = lambda kind, channel, message: 7
    assert [each.run("publish", "c", "m") for each in (client, other)] == [b":7\r\n", b":0\r\n"]
    client.server.write_refusal = "READONLY no"
    assert [each.run("set", "k", "v") for each in (client, other)] == [b"-READONLY no\r\n", b"+OK\r\n"]
    assert client.server.errors == {"READONLY": 1}
    client.server.write_refusal = ""
    assert client.run("set", "k", "v") == b"+OK\r\n"
    client.server.pause_until_ms = client.now_ms + 1000
    assert not client.run("get", "k")


def test_constructor_gives_each_subsystem_its_clock():
    clock, slices = Clock(), Clock()
    server = context(clock=clock, timer=lambda: 1, scripts=ScriptEnvironment(clock=slices, seconds=lambda: 2))
    assert (server.channels.clock, server.trackers.clock, server.scheduler.clock) == (clock, clock, slices)
    assert (server.monitor.timer(), server.scripting.seconds()) == (1, 2)
    assert server.waiting is not None


def test_context_has_at_most_25_attributes():
    assert len(vars(EngineClient().server)) <= 25
