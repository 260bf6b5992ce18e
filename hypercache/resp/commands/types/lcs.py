"""Bit-parallel longest common subsequence (Hyyrö 2004). Each row of the DP table is one integer.

Rows correspond to prefixes of the shorter string, so there are few rows and the work happens in big-integer operations.
"""

from math import isqrt
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.metadata import allocations
from hypercache.resp.replies import array, bulk, described, integer
from hypercache.resp.table import command

if TYPE_CHECKING:
    from hypercache.resp.session import Session

_CELL_BYTES: Final = 4
_CELLS_MAX_COUNT: Final = 1 << 27
"""Maximum table size, equal to Redis' 512 MiB limit. Here a cell takes 1 bit."""

Match = tuple[int, int, int, int]
"""First and last index in the first string, then in the second."""


def _match_masks(data: bytes, wanted: set[int]) -> dict[int, int]:
    """Return a bit mask for each wanted byte, with bit k set if the byte occurs at index k."""
    # Parsing binary digits takes linear time; setting bits one by one would copy the integer each time.
    backwards = data[::-1]
    digits = bytearray(b"0" * 256)
    masks = {}
    for byte in wanted:
        digits[byte] = 0x31
        masks[byte] = int(backwards.translate(digits) or b"0", 2)
        digits[byte] = 0x30
    return masks


def _rows(shorter: bytes, longer: bytes, masks: dict[int, int]) -> list[int]:
    """Return one row per prefix of ``shorter``. Bit k is 0 if the subsequence grows at ``longer[k]``."""
    row = ones = (1 << len(longer)) - 1
    rows = [row]
    for byte in shorter:
        hits = row & masks[byte]
        row = ((row + hits) | (row - hits)) & ones
        rows.append(row)
    return rows


def length_of(first: bytes, second: bytes) -> int:
    """Return the length of the longest common subsequence."""
    shorter, longer = sorted((first, second), key=len)
    row = ones = (1 << len(longer)) - 1
    masks = _match_masks(longer, set(shorter))
    for byte in shorter:
        hits = row & masks[byte]
        row = ((row + hits) | (row - hits)) & ones
    return len(longer) - row.bit_count()


def matched_pairs(first: bytes, second: bytes) -> list[tuple[int, int]]:
    """Return the subsequence's index pairs, last first, backtracking exactly as Redis does.

    At a mismatch, Redis shortens the first string if that leaves a strictly longer subsequence, and otherwise the second.
    """
    if len(first) <= len(second):
        return _walk_first(first, second)
    return _walk_second(first, second)


def _walk_first(first: bytes, second: bytes) -> list[tuple[int, int]]:
    """Backtrack through a table whose rows are prefixes of the first string."""
    masks = _match_masks(second, set(first))
    rows = _rows(first, second, masks)
    pairs = []
    i, j = len(first), len(second)
    while i and j:
        byte = first[i - 1]
        if byte != second[j - 1]:
            # Skip back in the second string to the next match, or to the next point at which the subsequence grows.
            stops = (masks[byte] | ~rows[i]) & (1 << j) - 1
            j = stops.bit_length()
            if j and byte != second[j - 1]:
                i -= 1
            continue
        i, j = i - 1, j - 1
        pairs.append((i, j))
    return pairs


def _walk_second(first: bytes, second: bytes) -> list[tuple[int, int]]:
    """Backtrack through a table whose rows are prefixes of the second string."""
    masks = _match_masks(first, set(second))
    rows = _rows(second, first, masks)
    pairs = []
    i, j = len(first), len(second)
    remaining = i - rows[j].bit_count()
    while remaining:
        byte = second[j - 1]
        if first[i - 1] != byte:
            prefix = (1 << i) - 1
            if i - (rows[j - 1] & prefix).bit_count() == remaining:
                j -= 1
                continue
            # Only a match of this byte makes the row longer than the previous row. Take the last match at or before i.
            i = (masks[byte] & prefix).bit_length()
        i, j, remaining = i - 1, j - 1, remaining - 1
        pairs.append((i, j))
    return pairs


def ranges_of(pairs: list[tuple[int, int]]) -> list[Match]:
    """Group adjacent index pairs into ranges, last first."""
    ranges: list[Match] = []
    for i, j in pairs:
        if ranges and ranges[-1][0] == i + 1 and ranges[-1][2] == j + 1:
            _, last, _, other_last = ranges[-1]
            ranges[-1] = (i, last, j, other_last)
        else:
            ranges.append((i, i, j, j))
    return ranges


def _table_of(store: Any, request: list[bytes]) -> allocations.Extent:
    """Select a bit for each cell. Each byte of the shorter string may have a row, a mask and a match."""
    shorter, longer = sorted(allocations.extent_of(store, key, bytes).size for key in request[1:3])
    return allocations.Extent(min(shorter * longer, _CELLS_MAX_COUNT) // 8 + longer, min(shorter, isqrt(_CELLS_MAX_COUNT)))


@command(
    "lcs",
    -3,
    "readonly",
    "Finds the longest common substring.",
    keys=(1, 2, 1),
    group="string",
    since="7.0.0",
    syntax="&key1 &key2 [LEN] [IDX] [MINMATCHLEN:#len] [WITHMATCHLEN]",
    allocates=allocations.Allocates(_table_of, 3, 1000, is_limited_in_core=True),
    complexity="O(N * M) for strings of N and M bytes",
)
def lcs(session: Session, args: list[bytes]) -> bytes:
    """Reply with the longest common subsequence of two strings, its length, or its ranges."""
    first, second = (b"" if value is None else value for value in map(session.store.get, args[1:3]))
    if type(first) is not bytes or type(second) is not bytes:
        raise CommandError("ERR The specified keys must contain string values")
    length_only = indexes = with_lengths = False
    min_length = 0
    pos = 3
    while pos < len(args):
        option = args[pos].upper()
        if option == b"IDX":
            indexes = True
        elif option == b"LEN":
            length_only = True
        elif option == b"WITHMATCHLEN":
            with_lengths = True
        elif option == b"MINMATCHLEN" and pos + 1 < len(args):
            pos += 1
            min_length = parse_int(args[pos])
        else:
            raise CommandError(SYNTAX_ERROR)
        pos += 1
    if indexes and length_only:
        raise CommandError("ERR If you want both the length and indexes, please just use IDX.")
    cells = (len(first) + 1) * (len(second) + 1)
    if cells > min(_CELLS_MAX_COUNT, session.server.value_max_bytes // _CELL_BYTES):
        raise CommandError("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")
    if length_only:
        return integer(length_of(first, second))
    pairs = matched_pairs(first, second)
    if not indexes:
        return bulk(bytes([first[i] for i, _ in reversed(pairs)]))
    matches = []
    for start, last, other_start, other_last in ranges_of(pairs):
        if last - start + 1 < min_length:
            continue
        parts = [array([integer(start), integer(last)]), array([integer(other_start), integer(other_last)])]
        if with_lengths:
            parts.append(integer(last - start + 1))
        matches.append(array(parts))
    return described(session.resp, {"matches": array(matches), "len": len(pairs)})
