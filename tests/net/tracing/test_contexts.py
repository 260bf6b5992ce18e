"""Trace contexts: roots, children, loop detection and W3C traceparent."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.wire import ErrorCode, Extension
from hypercache.wire._limits import TRACE_MAX_HOPS, TRACEPARENT_MAX_BYTES
from hypercache.wire.extension import Trace, TraceLoopError, decode_extended, encode_extension
from hypercache.wire.tracing import (
    TraceParent,
    check_path,
    child,
    label,
    parent_span_id,
    parse_traceparent,
    root,
    span_id,
    trace_id,
)
from tests.net.tracing.recording import SPAN_ID, TRACE_ID, TRACEPARENT

NOW_NS = 1_800_000_000_123_456_789


@pytest.mark.parametrize(
    ("text", "sampled"),
    [
        (TRACEPARENT, True),
        (f"00-{TRACE_ID}-{SPAN_ID}-00", False),
        # Only the lowest flag bit means sampled.
        (f"00-{TRACE_ID}-{SPAN_ID}-ff", True),
        (f"00-{TRACE_ID}-{SPAN_ID}-fe", False),
        (f"00-{TRACE_ID}-{SPAN_ID}-03", True),
        # A later version is parsed like version 00, with or without extra fields.
        (f"01-{TRACE_ID}-{SPAN_ID}-01", True),
        (f"cc-{TRACE_ID}-{SPAN_ID}-00", False),
        (f"cc-{TRACE_ID}-{SPAN_ID}-01-what-the-future-brings", True),
        (f"fe-{TRACE_ID}-{SPAN_ID}-01-", True),
    ],
)
def test_valid_traceparents_are_read(text: str, sampled: bool) -> None:
    assert parse_traceparent(text) == TraceParent(bytes.fromhex(TRACE_ID), bytes.fromhex(SPAN_ID), sampled)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "00",
        f"00-{TRACE_ID}-{SPAN_ID}",
        f"ff-{TRACE_ID}-{SPAN_ID}-01",
        f"00-{'0' * 32}-{SPAN_ID}-01",
        f"00-{TRACE_ID}-{'0' * 16}-01",
        f"00-{TRACE_ID.upper()}-{SPAN_ID}-01",
        f"00-{TRACE_ID}-{SPAN_ID.upper()}-01",
        f"0A-{TRACE_ID}-{SPAN_ID}-01",
        f"00-{TRACE_ID}-{SPAN_ID}-0A",
        f"00-{TRACE_ID[:-1]}-{SPAN_ID}-01",
        f"00-{TRACE_ID}0-{SPAN_ID}-01",
        f"00-{TRACE_ID}-{SPAN_ID[:-1]}-01",
        f"00-{TRACE_ID}-{SPAN_ID}0-01",
        f"0-{TRACE_ID}-{SPAN_ID}-01",
        f"000-{TRACE_ID}-{SPAN_ID}-01",
        f"00-{TRACE_ID}-{SPAN_ID}-1",
        f"00-{TRACE_ID}-{SPAN_ID}-011",
        # Version 00 allows nothing after the flags; later versions require a dash first.
        f"00-{TRACE_ID}-{SPAN_ID}-01-more",
        f"00-{TRACE_ID}-{SPAN_ID}-01-",
        f"01-{TRACE_ID}-{SPAN_ID}-01.more",
        f"00_{TRACE_ID}_{SPAN_ID}_01",
        f" {TRACEPARENT}",
        f"{TRACEPARENT} ",
        f"{TRACEPARENT}\n",
        f"00-{TRACE_ID[:-1]}g-{SPAN_ID}-01",
        # Python treats non-ASCII digits as digits.
        f"00-{TRACE_ID[:-1]}٣-{SPAN_ID}-01",
        f"01-{TRACE_ID}-{SPAN_ID}-01-{'x' * TRACEPARENT_MAX_BYTES}",
    ],
)
def test_invalid_traceparents_count_as_absent(text: str) -> None:
    assert parse_traceparent(text) is None


@given(st.binary(min_size=16, max_size=16), st.binary(min_size=8, max_size=8), st.integers(0, 1 << 32), st.integers(0, 16))
def test_the_trace_id_is_the_callers_on_every_hop(whole: bytes, span: bytes, seed: int, hops: int) -> None:
    if not (any(whole) and any(span)):
        return
    rng = random.Random(seed)
    trace = root(rng, NOW_NS, TraceParent(whole, span, sampled=True))
    assert parent_span_id(trace) == span
    for node in range(hops):
        assert trace_id(trace) == whole
        one = child(trace, node, rng, NOW_NS)
        assert parent_span_id(one) == span_id(trace)
        assert any(span_id(one))
        trace = one
    assert trace_id(trace) == whole


def test_local_root_has_no_parent_and_a_stable_trace_id() -> None:
    rng = random.Random(1)
    trace = root(rng, NOW_NS)
    assert parent_span_id(trace) == bytes(8)
    assert (trace.timestamp, trace.path) == (NOW_NS, ())
    assert trace_id(child(child(trace, 1, rng, NOW_NS), 2, rng, NOW_NS)) == trace_id(trace)
    assert trace_id(root(rng, NOW_NS)) != trace_id(trace)


def test_child_has_a_new_id_its_parents_id_and_one_more_hop() -> None:
    rng = random.Random(2)
    trace = root(rng, NOW_NS)
    first, second = child(trace, 5, rng, NOW_NS + 1), child(trace, 5, rng, NOW_NS + 2)
    assert first.parent_id == second.parent_id == trace.request_id
    assert len({trace.request_id, first.request_id, second.request_id}) == 3
    assert first.path == (5,)
    assert first.timestamp == NOW_NS + 1
    assert child(first, 6, rng, NOW_NS).path == (5, 6)


def test_17th_hop_and_repeated_node_are_refused() -> None:
    rng = random.Random(3)
    trace = root(rng, NOW_NS)
    for node in range(TRACE_MAX_HOPS):
        trace = child(trace, node, rng, NOW_NS)
    with pytest.raises(TraceLoopError) as caught:
        child(trace, TRACE_MAX_HOPS, rng, NOW_NS)
    assert caught.value.code == ErrorCode.MALFORMED_MESSAGE
    short = child(root(rng, NOW_NS), 5, rng, NOW_NS)
    with pytest.raises(TraceLoopError):
        child(short, 5, rng, NOW_NS)
    with pytest.raises(TraceLoopError):
        check_path(short, 5)
    check_path(short, 6)


def test_longest_path_round_trips() -> None:
    rng = random.Random(4)
    trace = root(rng, NOW_NS)
    for node in range(TRACE_MAX_HOPS):
        trace = child(trace, 1 << 63 | node, rng, NOW_NS)
    extension, body = decode_extended(encode_extension(Extension(1, trace=trace), b"body"), 1 << 20)
    assert (extension.trace, body) == (trace, b"body")


def test_foreign_request_id_yields_a_stable_trace_id() -> None:
    # IDs from a peer that does not split them into trace and span halves.
    foreign = Trace(bytes.fromhex("00112233445566778899aabbccddeeff"), bytes(16), NOW_NS)
    rng = random.Random(5)
    first = child(foreign, 1, rng, NOW_NS)
    assert first.parent_id == foreign.request_id
    assert trace_id(foreign) == trace_id(first) == trace_id(child(first, 2, rng, NOW_NS))


def test_a_label_shows_the_request_id() -> None:
    trace = Trace(bytes(range(16)), bytes(16), NOW_NS)
    assert label(trace) == "[trace 000102030405060708090a0b0c0d0e0f]"
