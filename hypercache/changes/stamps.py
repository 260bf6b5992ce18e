"""Stamps: a hybrid logical clock and a node's id in one int, ``hlc << 64 | origin`` (wire-protocol.md, section 3).

The clock's upper 48 bits are Unix milliseconds, its lower 16 a counter whose overflow carries into them. Comparing two stamps as
ints compares (hlc, origin).
"""

from typing import Final

from hypercache.limits import STAMP_MAX_MS

COUNTER_BITS: Final = 16
ORIGIN_BITS: Final = 64
ORIGIN_MASK: Final = (1 << ORIGIN_BITS) - 1
_MS_SHIFT: Final = COUNTER_BITS + ORIGIN_BITS
_NS_PER_MS: Final = 1_000_000
_TTL_BITS: Final = 64
_TTL_END: Final = 1 << _TTL_BITS
_TTL_MAX_NS: Final = (1 << _TTL_BITS - 1) - 1


def make_stamp(now_ms: int, origin: int, counter: int = 0) -> int:
    """Return a stamp. ``counter`` is 0 to 65535."""
    return (now_ms << COUNTER_BITS | counter) << ORIGIN_BITS | origin


def hlc_of(stamp: int) -> int:
    """Return the stamp's 64-bit hybrid logical clock."""
    return stamp >> ORIGIN_BITS


def origin_of(stamp: int) -> int:
    """Return the id of the node that issued the stamp."""
    return stamp & ORIGIN_MASK


def halves(stamp: int) -> tuple[int, int]:
    """Split a stamp into its clock and node id."""
    return stamp >> ORIGIN_BITS, stamp & ORIGIN_MASK


def joined(hlc: int, origin: int) -> int:
    """Build a stamp from a clock and a node id."""
    return hlc << ORIGIN_BITS | origin


def milliseconds_of(stamp: int) -> int:
    """Return the stamp's Unix milliseconds."""
    return stamp >> _MS_SHIFT


def is_valid_stamp(stamp: int) -> bool:
    """Return whether a member can have issued a stamp, however wrong its clock is."""
    return stamp > 0 and milliseconds_of(stamp) <= STAMP_MAX_MS


def is_too_far_ahead(stamp: int, now_ms: int, skew_max_ms: int) -> bool:
    """Return True if a stamp from outside the cluster is so far in the future that it must be refused (consistency.md, rule 7)."""
    return milliseconds_of(stamp) > now_ms + skew_max_ms


def ttl_of(deadline: int, stamp: int) -> int:
    """Return the ``ttl`` of a stamped message: the nanoseconds from the stamp to the deadline (consistency.md, rule 9).

    If other clocks are ahead of this node's, so are its stamps, and the deadline may precede the stamp. The result is therefore in
    two's complement. ``deadline`` is in Unix milliseconds, 0 for none.
    """
    if not deadline:
        return 0
    # 0 means no deadline, so use -1 ns, which rounds to the same millisecond.
    ttl = (deadline - milliseconds_of(stamp)) * _NS_PER_MS or -1
    return min(ttl, _TTL_MAX_NS) % _TTL_END


def deadline_of(ttl: int, stamp: int) -> int:
    """Convert the ``ttl`` of a stamped message to a deadline in Unix milliseconds; 0 for none."""
    if not ttl:
        return 0
    since = ttl if ttl <= _TTL_MAX_NS else ttl - _TTL_END
    return max(1, milliseconds_of(stamp) - -since // _NS_PER_MS)
