"""Tracing of client commands: sampling, HYPERCACHE.TRACE and span contents."""

import random

import pytest

from hypercache.config import TracingSettings
from hypercache.errors import ConfigurationError
from hypercache.net.tracing import Tracer, current_trace
from hypercache.resp.stats.tracing import Sampler
from hypercache.wire.tracing import label, parent_span_id, trace_id
from tests.net.tracing.recording import NODE_ID, SPAN_ID, TRACE_ID, TRACEPARENT, RecordingTracer
from tests.resp.exchange import EngineClient, request


def traced_client(tracer: Tracer | None, **options: bytes) -> EngineClient:
    client = EngineClient(**options)  # type: ignore[arg-type]
    client.server.process.tracer = tracer
    client.connect()
    return client


def names(tracer: RecordingTracer) -> list[str]:
    return [span.name for span in tracer.spans]


# Sampling


@pytest.mark.parametrize("share", [0.001, 0.01, 0.25, 0.9])
def test_sample_rate_is_independent_of_batching(share: float) -> None:
    rng = random.Random(11)
    sampler = Sampler(share, rng)
    commands = picked = 0
    while commands < 200_000:
        count = rng.choice((1, 1, 2, 16, 100))
        commands += count
        if sampler.due(count):
            picked += sum(sampler.pick() for _ in range(count))
    deviation = (commands * share * (1 - share)) ** 0.5
    assert abs(picked - commands * share) < 4 * deviation


def test_sampling_is_uniform_within_a_batch() -> None:
    sampler = Sampler(0.05, random.Random(12))
    places = [0] * 8
    for _ in range(20_000):
        if sampler.due(len(places)):
            for place in range(len(places)):
                places[place] += sampler.pick()
    assert max(places) - min(places) < 6 * (20_000 * 0.05) ** 0.5


def test_rate_1_samples_everything_and_the_smallest_rate_works() -> None:
    every = Sampler(1.0, random.Random(1))
    assert all(every.due(1) and every.pick() for _ in range(100))
    rare = Sampler(5e-324, random.Random(1))
    assert not rare.due(1_000_000)


@pytest.mark.parametrize("share", [-0.1, 1.1, float("nan")])
def test_rate_outside_0_to_1_is_refused(share: float) -> None:
    with pytest.raises(ConfigurationError, match=r"tracing\.sample"):
        RecordingTracer(share)


def test_the_same_seed_samples_the_same_commands() -> None:
    def run(seed: int) -> list[str]:
        tracer = RecordingTracer(0.3, seed=seed)
        client = traced_client(tracer)
        for number in range(50):
            client.raw(request("ECHO", number) + request("SET", "k", number) + request("GET", "k"))
        return names(tracer)

    assert run(1) == run(1)
    assert run(1) != run(2)


def test_sampling_does_not_change_replies() -> None:
    traced, plain = traced_client(RecordingTracer(0.5)), traced_client(None)
    script = (
        request("SET", "k", "v"),
        request("GET", "k") * 40 + request("GET", "none") * 3,
        request("MGET", "k", "none") + request("INCR", "k") + request("SET", "n", 1) + request("INCR", "n"),
        request("NOSUCH", "x") + request("GET") + request("CLIENT", "NOSUCH"),
        request("HELLO", 3) + request("GET", "none") + request("CLIENT", "REPLY", "SKIP") + request("PING") + request("PING"),
    )
    for data in script:
        assert traced.raw(data) == plain.raw(data)
    for each in (plain, traced):
        each.server.stats.settle()
        each.engine.note()
    for entry in ("get", "set", "mget", "incr", "ping"):
        assert traced.server.table.commands[entry].calls == plain.server.table.commands[entry].calls
    assert traced.session.commands == plain.session.commands
    assert traced.server.stats.commands_processed == plain.server.stats.commands_processed


def test_rate_0_records_nothing() -> None:
    tracer = RecordingTracer(0)
    client = traced_client(tracer)
    for number in range(200):
        client.run("SET", "k", number)
    assert tracer.sampler is None
    assert tracer.spans == []


def test_rate_1_gives_each_command_its_own_span_and_trace() -> None:
    tracer = RecordingTracer(1)
    client = traced_client(tracer)
    client.raw(request("SET", "k", "v") + request("GET", "k") * 3 + request("CLIENT", "ID"))
    assert names(tracer) == ["set", "get", "get", "get", "client|id"]
    assert len({trace_id(span.trace) for span in tracer.spans}) == 5
    assert all(parent_span_id(span.trace) == bytes(8) for span in tracer.spans)


# HYPERCACHE.TRACE


def test_traceparent_applies_only_to_the_next_command() -> None:
    tracer = RecordingTracer()
    client = traced_client(tracer)
    assert client.run("HYPERCACHE.TRACE", TRACEPARENT) == b"+OK\r\n"
    client.raw(request("GET", "k") + request("GET", "k"))
    (span,) = tracer.spans
    assert span.name == "get"
    assert trace_id(span.trace).hex() == TRACE_ID
    assert parent_span_id(span.trace).hex() == SPAN_ID
    assert span.trace.path == ()


def test_traceparent_works_within_a_pipeline() -> None:
    tracer = RecordingTracer()
    client = traced_client(tracer)
    reply = client.raw(
        request("GET", "k") + request("hypercache.trace", TRACEPARENT) + request("SET", "k", "v") + request("GET", "k")
    )
    assert reply == b"$-1\r\n+OK\r\n+OK\r\n$1\r\nv\r\n"
    assert names(tracer) == ["set"]


def test_traceparent_takes_precedence_over_sampling() -> None:
    tracer = RecordingTracer(1)
    client = traced_client(tracer)
    client.raw(request("HYPERCACHE.TRACE", TRACEPARENT) + request("PING") + request("PING"))
    assert names(tracer) == ["ping", "ping"]
    assert [trace_id(span.trace).hex() == TRACE_ID for span in tracer.spans] == [True, False]


def test_unsampled_traceparent_suppresses_tracing() -> None:
    tracer = RecordingTracer(1)
    client = traced_client(tracer)
    client.run("HYPERCACHE.TRACE", f"00-{TRACE_ID}-{SPAN_ID}-00")
    client.run("PING")
    assert names(tracer) == []
    client.run("PING")
    assert names(tracer) == ["ping"]


@pytest.mark.parametrize("way", [("HYPERCACHE.TRACE", "off"), ("RESET",)])
def test_off_and_reset_clear_the_traceparent(way: tuple[str, ...]) -> None:
    tracer = RecordingTracer()
    client = traced_client(tracer)
    client.run("HYPERCACHE.TRACE", TRACEPARENT)
    client.run(*way)
    client.run("PING")
    # RESET itself is the traced command.
    assert names(tracer) == ["reset"] * (way == ("RESET",))


def test_the_last_of_two_traceparents_counts() -> None:
    tracer = RecordingTracer()
    client = traced_client(tracer)
    client.run("HYPERCACHE.TRACE", f"00-{'1' * 32}-{SPAN_ID}-01")
    client.run("HYPERCACHE.TRACE", TRACEPARENT)
    client.run("PING")
    assert [trace_id(span.trace).hex() for span in tracer.spans] == [TRACE_ID]


@pytest.mark.parametrize("text", [b"", b"on", b"00-1-2-01", TRACEPARENT.upper().encode(), b"\xff" * 55])
def test_an_invalid_traceparent_is_an_error_and_leaves_the_connection_as_it_was(text: bytes) -> None:
    tracer = RecordingTracer()
    client = traced_client(tracer)
    assert client.run("HYPERCACHE.TRACE", text) == b"-ERR invalid traceparent\r\n"
    client.run("PING")
    assert tracer.spans == []


def test_traceparent_is_per_connection() -> None:
    tracer = RecordingTracer()
    client = traced_client(tracer)
    client.run("HYPERCACHE.TRACE", TRACEPARENT)
    client.connect()
    client.run("PING")
    assert tracer.spans == []


def test_trace_command_fails_without_a_tracer() -> None:
    client = traced_client(None)
    assert client.run("HYPERCACHE.TRACE", TRACEPARENT).startswith(b"-ERR tracing is not available")
    assert client.run("HYPERCACHE.TRACE", "OFF") == b"+OK\r\n"
    assert client.run("PING") == b"+PONG\r\n"


def test_trace_command_requires_authentication() -> None:
    tracer = RecordingTracer()
    client = traced_client(tracer, password=b"secret")
    assert client.run("HYPERCACHE.TRACE", TRACEPARENT).startswith(b"-NOAUTH")
    client.run("AUTH", "secret")
    assert tracer.spans == []


def test_paused_command_is_traced_once_when_it_runs() -> None:
    tracer = RecordingTracer()
    client = traced_client(tracer)
    client.run("CLIENT", "PAUSE", 100)
    client.server.admission.pause_until_ms = client.now_ms + 100
    client.server.admission.pause_writes_only = True
    assert client.raw(request("HYPERCACHE.TRACE", TRACEPARENT) + request("SET", "k", "v")) == b"+OK\r\n"
    assert client.raw(b"") == b""
    assert tracer.spans == []
    client.now_ms += 200
    assert client.raw(b"") == b"+OK\r\n"
    assert names(tracer) == ["set"]
    assert trace_id(tracer.spans[0].trace).hex() == TRACE_ID


# Span contents


def test_span_has_command_and_store_but_no_key_or_value() -> None:
    tracer = RecordingTracer(1)
    client = traced_client(tracer)
    client.run("SET", "the-key", "the-value")
    client.run("SELECT", 3)
    client.run("LPOP-like-unknown", "the-key")
    client.run("SET", "the-key", "v", "the-option")
    client.run("INCR", "the-key")
    assert names(tracer) == ["set", "select", "unknown command", "set", "incr"]
    assert [span.error for span in tracer.spans] == ["", "", "ERR", "ERR", ""]
    assert tracer.spans[0].attributes == {"hypercache.store": "default", "hypercache.node": str(NODE_ID), "hypercache.hops": 0}
    assert "the-" not in repr(tracer.spans)
    assert "LPOP" not in repr(tracer.spans)


def test_span_duration_matches_the_command_and_is_never_negative() -> None:
    tracer = RecordingTracer()
    client = traced_client(tracer)
    echo = client.server.table.commands["echo"]
    function = echo.function

    def run(step: float) -> int:
        def slow(session: object, args: list[bytes]) -> bytes | None:
            tracer.now += step
            return function(session, args)  # type: ignore[arg-type]

        echo.function = slow
        client.run("HYPERCACHE.TRACE", TRACEPARENT)
        client.run("ECHO", "x")
        span = tracer.spans[-1]
        return span.end_ns - span.start_ns

    assert run(0.25) == pytest.approx(250_000_000, abs=1000)
    assert run(-5.0) == 0


def test_a_bug_in_a_traced_command_is_answered_with_the_trace() -> None:
    tracer = RecordingTracer()
    client = traced_client(tracer)
    seen: list[object] = []

    def broken(session: object, args: list[bytes]) -> bytes:
        seen.append(current_trace())
        raise RuntimeError("the-secret")

    client.server.table.commands["lolwut"].function = broken
    # The compiled core has already cached the function.
    client.server.core = None
    client.connect()
    assert client.run("LOLWUT") == b"-ERR internal error, see the node's log\r\n"
    client.run("HYPERCACHE.TRACE", TRACEPARENT)
    reply = client.run("LOLWUT")
    (span,) = tracer.spans
    assert reply == f"-ERR internal error, see the node's log {label(span.trace)}\r\n".encode()
    assert span.error == "ERR"
    assert seen == [None, span.trace]
    assert current_trace() is None


def test_errors_carry_the_trace_id_without_an_exporter() -> None:
    tracer = Tracer(TracingSettings(), rng=random.Random(1), wall=lambda: 0.0, node_id=1)
    client = traced_client(tracer)
    client.server.table.commands["echo"].function = lambda session, args: 1 // 0  # type: ignore[assignment, return-value]
    client.run("HYPERCACHE.TRACE", TRACEPARENT)
    assert b" [trace " in client.run("ECHO", "x")


# Keys recorded for replication


def test_traced_write_keys_are_recorded_only_with_replicas() -> None:
    tracer = RecordingTracer(1)
    client = traced_client(tracer)
    client.run("SET", "early", "v")
    assert tracer.changed.traces == {}
    tracer.replicates = True
    client.run("SELECT", 2)
    client.raw(
        request("GET", "read") + request("MSET", "a", 1, "b", 2) + request("INCR", "a", "wrong") + request("SETRANGE", "c", -1, "x")
    )
    assert list(tracer.changed.traces) == [("db2", b"a"), ("db2", b"b")]
    assert len({trace.request_id for trace in tracer.changed.traces.values()}) == 1


def test_recorded_keys_are_limited_in_number_and_size() -> None:
    tracer = RecordingTracer(1)
    tracer.replicates = True
    client = traced_client(tracer)
    client.run("SET", b"x" * 1025, "v")
    assert tracer.changed.traces == {}
    for number in range(1100):
        client.run("SET", number, "v")
    client.run("SET", 500, "again")
    held = [key for _, key in tracer.changed.traces]
    assert len(held) == 1024
    assert held[0] == b"76"
    assert held[-1] == b"500"
