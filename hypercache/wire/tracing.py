"""Trace contexts: creation, propagation, and their mapping to W3C Trace Context.

The wire carries two 16-byte ids: a request's own and its parent's. W3C has a 16-byte trace id, constant across hops, and an 8-byte
span id. The second half of a request id is therefore its span id, and the first is one half of the trace id: the high half if the
span id is even, the low half if it is odd. A child's span id has the opposite parity to its parent's, so the two ids always contain
the whole trace id, and nothing else needs to be sent.
"""

import re
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.wire._limits import TRACE_MAX_HOPS, TRACEPARENT_MAX_BYTES
from hypercache.wire.extension import Trace, TraceLoopError

if TYPE_CHECKING:
    import random

_HALF: Final = 8
_NO_SPAN: Final = bytes(_HALF)
_SAMPLED: Final = 1
# Lower case only. Fields that a later version appends start with a dash (W3C Trace Context, 3.2.2 and 3.2.4).
_TRACEPARENT: Final = re.compile(r"([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?")


class TraceParent(msgspec.Struct, frozen=True):
    """A parsed W3C ``traceparent``."""

    trace_id: bytes  # 16 bytes, not all zero
    span_id: bytes  # 8 bytes, not all zero: the caller's span
    sampled: bool  # whether the caller may have recorded it


def parse_traceparent(text: str) -> TraceParent | None:
    """Parse a ``traceparent``. Return None if it is invalid, which counts as absent (W3C Trace Context, 3.2).

    Versions after 00 are read as 00, ignoring additional fields.
    """
    if len(text) > TRACEPARENT_MAX_BYTES:
        return None
    found = _TRACEPARENT.fullmatch(text)
    if found is None:
        return None
    version, trace_id, span_id, flags, further = found.groups()
    if version == "ff" or (version == "00" and further is not None):
        return None
    parent = TraceParent(bytes.fromhex(trace_id), bytes.fromhex(span_id), bool(int(flags, 16) & _SAMPLED))
    return parent if any(parent.trace_id) and any(parent.span_id) else None


def root(rng: random.Random, now_ns: int, parent: TraceParent | None = None) -> Trace:
    """Return the context of a request that enters the cluster here, under the caller's span if there is one."""
    full_id = parent.trace_id if parent is not None else _random_nonzero(rng, 2 * _HALF)
    span = _random_nonzero(rng, _HALF)
    halves = (full_id[:_HALF], full_id[_HALF:])
    odd = span[-1] & 1
    return Trace(halves[odd] + span, halves[1 - odd] + (parent.span_id if parent is not None else _NO_SPAN), now_ns)


def child(trace: Trace, node_id: int, rng: random.Random, now_ns: int) -> Trace:
    """Return the context of a request that is sent on behalf of another.

    ``node_id``, the sender, is appended to the path. Raises TraceLoopError if the path would exceed 16 nodes or already has it.
    """
    check_path(trace, node_id)
    if len(trace.path) >= TRACE_MAX_HOPS:
        raise TraceLoopError(f"a trace that has passed {TRACE_MAX_HOPS} nodes goes no further")
    # The seven random bytes are never all zero, so the span id is not zero either, whatever its last bit.
    last = rng.getrandbits(8) & ~1 | (trace.request_id[-1] & 1 ^ 1)
    own = _random_nonzero(rng, _HALF - 1) + bytes((last,))
    return Trace(trace.parent_id[:_HALF] + own, trace.request_id, now_ns, (*trace.path, node_id))


def check_path(trace: Trace, node_id: int) -> None:
    """Raise TraceLoopError if the trace has already passed this node."""
    if node_id in trace.path:
        raise TraceLoopError(f"the trace has passed node {node_id} already")


def trace_id(trace: Trace) -> bytes:
    """Return the 16-byte W3C trace id, which is the same on every hop."""
    own, other = trace.request_id[:_HALF], trace.parent_id[:_HALF]
    return other + own if trace.request_id[-1] & 1 else own + other


def span_id(trace: Trace) -> bytes:
    """Return the request's 8-byte W3C span id."""
    return trace.request_id[_HALF:]


def parent_span_id(trace: Trace) -> bytes:
    """Return the caller's 8-byte W3C span id; zeros if there is none."""
    return trace.parent_id[_HALF:]


def label(trace: Trace) -> str:
    """Return the label of a traced request for log lines and error messages."""
    return f"[trace {trace.request_id.hex()}]"


def _random_nonzero(rng: random.Random, size: int) -> bytes:
    while True:
        candidate = rng.randbytes(size)
        if any(candidate):
            return candidate
