"""CONFIG GET and CONFIG SET on the settings of a node."""

import random
from types import SimpleNamespace
from typing import Any

import pytest

from hypercache.config import load_settings
from hypercache.errors import CommandError
from hypercache.resp.parameters import Parameters
from hypercache.resp.state._write_watch import WriteWatch
from hypercache.resp.stats.slowlog_monitor import CommandMonitor
from hypercache.roles.settings.parameters import node_parameters
from hypercache.roles.wiring.client_port import client_limits
from hypercache.store import Keyspace, built_in_policies
from hypercache.values.encoding_limits import Packing


@pytest.fixture
def parameters() -> Parameters:
    settings = load_settings()
    monitor = CommandMonitor(SimpleNamespace())
    users = SimpleNamespace(denials=None)
    server: Any = SimpleNamespace(
        password=b"",
        admission=SimpleNamespace(write_watch=WriteWatch(None, None)),
        packing=Packing(),
        monitor=monitor,
        config=SimpleNamespace(events=None),
        scripting=None,
        trackers=None,
        users=users,
    )
    keyspace = Keyspace(origin=1, rng=random.Random(1))
    return node_parameters(settings, keyspace, server, client_limits(settings.resp), built_in_policies(), lambda _: 0)


@pytest.mark.parametrize(
    ("name", "written", "held"),
    [
        ("maxmemory-policy", "ALLKEYS-LRU", "allkeys-lru"),
        ("MaxMemory-Policy", "Volatile-TTL", "volatile-ttl"),
        ("maxmemory-policy", "LFU", "allkeys-lfu"),
        ("maxmemory-policy", "S3FIFO", "s3fifo"),
        ("MAXMEMORY", "1GB", str(1 << 30)),
        ("maxmemory", "5k", "5000"),
        ("appendonly", "YES", "yes"),
    ],
)
def test_names_and_choices_are_case_insensitive(parameters: Parameters, name: str, written: str, held: str) -> None:
    parameters.set_all([(name, written)])
    assert parameters.all()[name.lower()].read() == held


def test_invalid_value_is_refused_and_changes_nothing(parameters: Parameters) -> None:
    for name, value, said in (
        ("maxmemory-policy", "best", "must be one of the following: noeviction, allkeys-lru"),
        ("maxmemory-policy", "s3-fifo", "volatile-random, s3fifo"),
        ("maxmemory", "99999999999999gb", "must be between 0 and 9223372036854775807"),
    ):
        before = parameters.all()[name].read()
        with pytest.raises(CommandError, match=said):
            parameters.set_all([(name, value)])
        assert parameters.all()[name].read() == before


def test_start_up_parameters_accept_only_their_current_value(parameters: Parameters) -> None:
    for name, value, other in (("bind", "127.0.0.1", "0.0.0.0"), ("appendfsync", "EVERYSEC", "always"), ("tls-port", "0", "6380")):
        parameters.set_all([(name, value)])
        with pytest.raises(CommandError, match=rf"related to argument '{name}'\) - it is chosen at the start, by"):
            parameters.set_all([(name, other)])


def test_cluster_node_timeout_is_the_failover_time(parameters: Parameters) -> None:
    assert parameters.all()["cluster-node-timeout"].read() == "1200"


def test_output_buffer_limit_is_the_same_for_all_client_classes(parameters: Parameters) -> None:
    limit = "client-output-buffer-limit"
    parameters.set_all([(limit, "normal 64mb 0 0 replica 1gb 0 0 PUBSUB 64mb 32mb 60")])
    assert parameters.all()[limit].read() == "normal 67108864 0 0 slave 0 0 0 pubsub 67108864 0 0"
    for wrong in ("normal 1mb", "other 1mb 0 0", "normal much 0 0", "normal 1mb 0 0 pubsub 2mb 0 0"):
        with pytest.raises(CommandError):
            parameters.set_all([(limit, wrong)])
    assert parameters.all()[limit].read().startswith("normal 67108864")


def test_redis_only_parameters_are_validated_and_stored(parameters: Parameters) -> None:
    for name, value, held in (
        ("lazyfree-lazy-expire", "YES", "yes"),
        ("repl-timeout", "5", "5"),
        ("repl-backlog-size", "1mb", "1048576"),
    ):
        parameters.set_all([(name, value)])
        assert parameters.all()[name].read() == held
    parameters.set_all([("repl-ping-replica-period", "7")])
    assert parameters.all()["repl-ping-slave-period"].read() == "7"
    for name, value in (("activerehashing", "maybe"), ("hz", "x"), ("repl-timeout", "0"), ("repl-backlog-size", "much")):
        with pytest.raises(CommandError, match=f"related to argument '{name}'"):
            parameters.set_all([(name, value)])
    with pytest.raises(CommandError, match="Unknown option"):
        parameters.set_all([("min-replicas-to-write", "2")])


def test_latency_tracking_is_configurable(parameters: Parameters) -> None:
    parameters.set_all([("latency-tracking", "NO"), ("latency-tracking-info-percentiles", "0.0 50.0 99.999")])
    assert [parameters.all()[f"latency-tracking{each}"].read() for each in ("", "-info-percentiles")] == ["no", "0 50 99.999"]
    for name, value in (("", "maybe"), ("-info-percentiles", "50 a"), ("-info-percentiles", "101"), ("-info-percentiles", "-1")):
        with pytest.raises(CommandError, match=f"related to argument 'latency-tracking{name}'"):
            parameters.set_all([(f"latency-tracking{name}", value)])
