"""The parts of a proxy with workers, without processes. tests/process/test_proxy_workers.py tests the whole."""

import signal
import socket
from contextlib import ExitStack
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from twisted.internet.defer import ensureDeferred
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock, StringTransport

from hypercache.cluster_state._client_ids import worker_of
from hypercache.cluster_state.worker_ids import worker_id
from hypercache.config import load_settings, read_settings
from hypercache.errors import BusyError, DeadlineError, LinkLostError
from hypercache.net.metrics import MessageMetrics
from hypercache.plugin_loader import load_plugins
from hypercache.resp.commands.server.summed_info import has_sums, summed_info
from hypercache.roles.settings.reload import reloaded
from hypercache.roles.settings.validation import validation_errors
from hypercache.roles.workers import channel as channel_module
from hypercache.roles.workers._limits import (
    WORKER_ACCEPT_RETRY_SECONDS,
    WORKER_HUNG_SECONDS,
    WORKER_REQUEST_SECONDS,
)
from hypercache.roles.workers.assignment import Assignment, as_text, from_text, worker_settings
from hypercache.roles.workers.channel import Channel
from hypercache.roles.workers.connections import Dispatcher
from hypercache.roles.workers.process import WorkerProcess
from hypercache.roles.workers.totals import add
from hypercache.tap import Options
from hypercache.wire.messages import Heartbeat


def assignment(*overrides):
    return Assignment(2, load_settings(overrides=overrides), [], 77, "edge", ("127.0.0.1", 6379), "run", 0, 1)


def outcome(coroutine):
    results = []
    ensureDeferred(coroutine).addCallbacks(results.append, lambda failure: results.append(failure.type))
    return results


# Settings


def test_a_worker_has_its_own_identity_directory_and_cluster_port():
    settings = worker_settings(assignment("cluster.listen=[::1]:7000", "node.advertise=edge:17000", "node.data_dir=/data"))
    node = settings.node
    assert (node.id, node.name, node.data_dir, node.advertise) == (worker_id(77, 2), "edge-w2", "/data/workers/2", "edge:17002")
    assert (settings.cluster.listen, settings.admin.listen) == ("[::1]:7002", "off")
    assert worker_settings(assignment("cluster.listen=0", "node.advertise=edge")).cluster.listen == "127.0.0.1:0"


def test_an_assignment_keeps_text_that_is_not_utf_8():
    given = Assignment(1, load_settings(), [("requirepass", "\udcff")], (1 << 64) - 1, "p", ("/\udcff", 0), "run", 0, 1)
    assert from_text(as_text(given), Assignment) == given


def test_a_restarted_worker_gets_only_the_changes_that_the_others_have_applied():
    before, after = load_settings(), load_settings(overrides=["resp.idle_timeout=7", "proxy.near_cache=1mb"])
    assert reloaded(before, before, after) == load_settings(overrides=["resp.idle_timeout=7"])


@pytest.mark.parametrize(
    ("setting", "error"),
    [
        ("proxy.workers=65", "64"),
        ("proxy.workers=many", "many"),
        ("resp.listen=off", "requires a client port"),
        ("cluster.listen=off", "requires a TCP port in cluster.listen"),
        ("cluster.listen=65534", "after that of cluster.listen"),
        ("node.advertise=edge:65535", "after that of node.advertise"),
        ("admin.listen=7381", "admin.listen is one of them"),
    ],
)
def test_settings_that_rule_out_workers_give_one_error(tmp_path, setting, error):
    overrides = ["cluster.join=127.0.0.1:1", f"node.data_dir={tmp_path}", "proxy.workers=2", setting]
    (line,) = validation_errors(read_settings(None, overrides), "proxy", MemoryReactorClock())
    assert error in line


def test_only_a_proxy_has_the_option():
    options = Options()
    options.parseOptions(["proxy", "--workers", "3"])
    assert options.subOptions["settings"].settings.proxy.workers == 3
    with pytest.raises(Exception, match="--workers not recognized"):
        Options().parseOptions(["node", "--workers", "3"])


# Connections


def test_connections_wait_for_a_worker_and_skip_one_that_has_exited():
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.setblocking(False)
        pairs = [[stack.enter_context(end) for end in socket.socketpair(type=socket.SOCK_SEQPACKET)] for _ in range(3)]
        reactor, recipients = MemoryReactorClock(), []
        for _ in range(4):
            stack.enter_context(socket.create_connection(listener.getsockname()))
        Dispatcher(listener, lambda: recipients, reactor).start()
        assert not reactor.getReaders()
        recipients += [SimpleNamespace(number=number, handover=pair[0]) for number, pair in enumerate(pairs, 1)]
        pairs[1][1].close()
        reactor.advance(WORKER_ACCEPT_RETRY_SECONDS)
        ids = [int.from_bytes(pairs[index][1].recv(8, socket.MSG_DONTWAIT)) for index in (0, 2, 2, 0)]
        assert ids == sorted(set(ids))
        assert list(map(worker_of, ids)) == [1, 3, 3, 1]
        assert reactor.getReaders()


# The channel


def test_requests_to_a_frozen_process_time_out_are_limited_and_fail_at_its_exit(monkeypatch):
    monkeypatch.setattr(channel_module, "WORKER_REQUESTS_MAX_COUNT", 2)
    clock, lost = Clock(), Mock()
    channel = Channel({}, clock, lost)
    channel.makeConnection(StringTransport())
    first = outcome(channel.request("report"))
    clock.advance(WORKER_REQUEST_SECONDS)
    second = outcome(channel.request("report"))
    assert (first, second, outcome(channel.request("report"))) == ([DeadlineError], [], [BusyError])
    channel.connectionLost(None)
    assert second == outcome(channel.request("report")) == [LinkLostError]
    lost.assert_called_once()


# Supervision


def test_a_worker_is_killed_when_it_has_been_silent_for_the_limit(tmp_path):
    clock = Clock()
    worker = WorkerProcess(1, assignment, tmp_path, clock)
    worker.report, worker.reports_often = {"accepts": True}, False
    worker._child = child = Mock()
    worker.channel = Channel({}, clock, Mock())
    worker.channel.makeConnection(StringTransport())
    ensureDeferred(worker._watch(worker.channel))
    clock.pump([1] * int(WORKER_HUNG_SECONDS - WORKER_REQUEST_SECONDS))
    assert not worker.is_responsive
    child.signalProcess.assert_not_called()
    clock.advance(WORKER_REQUEST_SECONDS)
    child.signalProcess.assert_called_once_with(signal.SIGKILL)


# Sums


def test_info_adds_counters_and_keeps_the_other_fields():
    def info(worker, cpu, commands):
        return (
            f"# Server\r\nuptime_in_seconds:{worker}\r\n\r\n# Clients\r\nconnected_clients:{worker}\r\nmaxclients:10\r\n"
            f"paused_reason:none\r\n\r\n# CPU\r\nused_cpu_sys:{cpu}\r\n\r\n# Commandstats\r\n{commands}\r\n"
            f"# Proxy\r\nworkers:2\r\nworker:{worker}\r\n\r\n# Keyspace\r\n"
        )

    one = info(1, "0.250000", "cmdstat_get:calls=1,usec=2,usec_per_call=2.00\r\n")
    two = info(2, "1.500000", "cmdstat_get:calls=3,usec=8,usec_per_call=2.67\r\ncmdstat_set:calls=1\r\n")
    total = info(1, "1.750000", "cmdstat_get:calls=4,usec=10,usec_per_call=2.50\r\ncmdstat_set:calls=1\r\n")
    assert summed_info(one, [two]) == total.replace("connected_clients:1", "connected_clients:3")
    assert summed_info(one, []) == one
    assert has_sums(one)
    assert not has_sums("# Server\r\nrun_id:1\r\n")
    assert not has_sums("")


def test_a_process_that_has_exited_leaves_its_counters_but_not_its_gauges():
    total = {"clients": {"connected": 1, "accepted": 1}, "proxy": {"ring_version": 4}}
    add(total, {"clients": {"connected": 5, "accepted": 7}}, counters_only=True)
    add(total, {"proxy": {"ring_version": 3}})
    assert total == {"clients": {"connected": 1, "accepted": 8}, "proxy": {"ring_version": 4}}


def test_message_metrics_add_up_as_if_one_process_had_recorded_them():
    one, two, both, loaded = (MessageMetrics(load_plugins(load_settings().plugins).schema) for _ in range(4))
    total = {}
    for metrics, seconds in ((one, 0.001), (two, 0.5)):
        for each in (metrics, both):
            each.meter(Heartbeat.TYPE).handled(2, seconds)
            each.links_cut += 1
        add(total, metrics.as_numbers())
    loaded.load_numbers(total)
    # Moving averages cannot be added.
    assert loaded.get_stats() | {"Heartbeat_handling_ms": 0} == both.get_stats() | {"Heartbeat_handling_ms": 0}
