"""The ``BF.*`` commands, with the replies and error texts of Redis 8."""

import re
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.commands import (
    LITTLE,
    OK,
    CommandError,
    Needs,
    array,
    blob_changed,
    boolean,
    bulk,
    bulks,
    command,
    error,
    integer,
    look_up_blob,
    mapping,
    nil,
    own_blob,
    simple,
)
from hypercache.filters.bloom import BAD_DATA, TYPE_NAME, BloomFilter
from hypercache.filters.shared import (
    CAPACITY_MAX,
    EXISTS,
    EXPANSION_MAX,
    NOT_FOUND,
    UNKNOWN_ARGUMENT,
    arity_error,
    integer_argument,
    locate,
    read_chunk,
    read_or_none,
    reserve_for,
)

if TYPE_CHECKING:
    from hypercache.commands import Session

_CAPACITIES: Final = range(1, CAPACITY_MAX + 1)
_EXPANSIONS: Final = range(EXPANSION_MAX + 1)
_ERROR_RATE_CAP: Final = 0.25
_FLOAT: Final = re.compile(rb"[+-]?(?:inf(?:inity)?|(?:\d+(?:\.\d*)?|\.\d+)(?:e[+-]?\d+)?)", re.IGNORECASE)

# The sizes of Redis' structures, which BF.INFO includes.
_FILTER_BYTES: Final = 32
_SUB_FILTER_BYTES: Final = 64

_command = partial(command, keys=(1, 1, 1), group="bf", belongs="bloom", needs=Needs.KEY, allocates=LITTLE)


class _Options(msgspec.Struct):
    """How to create a missing filter."""

    capacity: int = 100
    error_rate: float = 0.01
    expansion: int = 2
    scales: bool = True

    def create(self, session: Session) -> BloomFilter:
        error_rate, scales = min(self.error_rate, _ERROR_RATE_CAP), self.scales and self.expansion > 0
        return BloomFilter.create(self.capacity, error_rate, self.expansion, reserve_for(session), scales=scales)


def _error_rate(argument: bytes, error_line: str, range_error_line: str) -> float:
    if not _FLOAT.fullmatch(argument):
        raise CommandError(error_line)
    if not 0 < float(argument) < 1:
        raise CommandError(range_error_line)
    return float(argument)


def _existing(session: Session, key: bytes) -> BloomFilter:
    blob = look_up_blob(session, key, TYPE_NAME)
    if blob is None:
        raise CommandError(NOT_FOUND)
    return BloomFilter(blob)


def _add(session: Session, key: bytes, items: list[bytes], options: _Options | None) -> list[bytes]:
    """Add items and return a reply for each, up to the first error. Without ``options``, the filter must exist."""
    blob = own_blob(session, key, TYPE_NAME)
    if blob is not None:
        bloom = BloomFilter(blob)
    elif options is not None:
        bloom = options.create(session)
    else:
        raise CommandError(NOT_FOUND)
    reserve, replies, is_changed = reserve_for(session), [], False
    try:
        for item in items:
            is_new = bloom.add(item, reserve)
            replies.append(boolean(session.resp, is_new))
            is_changed |= is_new
    except CommandError as refusal:
        replies.append(error(refusal.line))
    if is_changed:
        blob_changed(session, key, bloom.blob)
    return replies


def _exists(session: Session, key: bytes, items: list[bytes]) -> list[bytes]:
    blob = read_or_none(lambda: look_up_blob(session, key, TYPE_NAME))
    present = () if blob is None else BloomFilter(blob)
    return [boolean(session.resp, item in present) for item in items]


@_command(
    "bf.reserve",
    -4,
    "write denyoom fast",
    "Creates an empty Bloom filter.",
    syntax="&key %error_rate #capacity [EXPANSION:#expansion] [NONSCALING]",
    complexity="O(1)",
)
def bf_reserve(session: Session, args: list[bytes]) -> bytes:
    """Create a filter. As in Redis, unknown options are ignored."""
    if len(args) > 7:
        raise arity_error(args)
    words = [each.upper() for each in args[4:]]
    options = _Options(scales=b"NONSCALING" not in words)
    options.error_rate = _error_rate(args[2], "ERR bad error rate", "ERR error rate must be in the range (0.000000, 1.000000)")
    out_of_range = f"ERR capacity must be in the range [1, {CAPACITY_MAX}]"
    options.capacity = integer_argument(args[3], "ERR bad capacity", _CAPACITIES, out_of_range)
    if b"EXPANSION" in words:
        following = words[words.index(b"EXPANSION") + 1 :]
        if not following:
            raise CommandError("ERR no expansion")
        options.expansion = integer_argument(following[0], "ERR bad expansion")
        if options.expansion and not options.scales:
            raise CommandError("Nonscaling filters cannot expand")
        if options.expansion not in _EXPANSIONS:
            raise CommandError(f"ERR expansion must be in the range [0, {EXPANSION_MAX}]")
    if own_blob(session, args[1], TYPE_NAME) is not None:
        raise CommandError(EXISTS)
    blob_changed(session, args[1], options.create(session).blob)
    return OK


@_command(
    "bf.add", 3, "write denyoom", "Adds an item to a Bloom filter.", syntax="&key item", complexity="O(K) for K hash functions"
)
def bf_add(session: Session, args: list[bytes]) -> bytes:
    """Reply whether the item is new."""
    return _add(session, args[1], args[2:], _Options())[0]


@_command(
    "bf.madd",
    -3,
    "write denyoom",
    "Adds items to a Bloom filter.",
    syntax="&key item...",
    complexity="O(K*N) for K hash functions and N items",
)
def bf_madd(session: Session, args: list[bytes]) -> bytes:
    """Reply whether each item is new."""
    return array(_add(session, args[1], args[2:], _Options()))


@_command(
    "bf.insert",
    -4,
    "write denyoom",
    "Adds items to a Bloom filter, with options for creating it.",
    syntax="&key [CAPACITY:#capacity] [ERROR:%error] [EXPANSION:#expansion] [NOCREATE] [NONSCALING] ITEMS item...",
    complexity="O(K*N) for K hash functions and N items",
)
def bf_insert(session: Session, args: list[bytes]) -> bytes:
    """Reply whether each item is new. As in Redis, only the first letters of an option count."""
    options, creates, rest = _Options(), True, iter(args[2:])
    for argument in rest:
        word = argument[:3].upper()
        if word.startswith(b"I"):
            break
        if word.startswith(b"N"):
            creates &= word != b"NOC"
            options.scales &= word == b"NOC"
            continue
        if not word.startswith((b"C", b"E")):
            raise CommandError(UNKNOWN_ARGUMENT)
        value = next(rest, None)
        if value is None:
            break
        if word.startswith(b"C"):
            options.capacity = integer_argument(value, "Bad capacity", _CAPACITIES)
        elif word.startswith(b"ER"):
            options.error_rate = _error_rate(value, "Bad error rate", "Bad error rate")
        else:
            options.expansion = integer_argument(value, "Bad expansion", _EXPANSIONS)
    items = list(rest)
    if not items:
        raise arity_error(args)
    return array(_add(session, args[1], items, options if creates else None))


@_command(
    "bf.exists",
    3,
    "readonly fast",
    "Checks whether an item may be in a Bloom filter.",
    syntax="&key item",
    complexity="O(K) for K hash functions",
)
def bf_exists(session: Session, args: list[bytes]) -> bytes:
    """Reply false if the item is certainly absent."""
    return _exists(session, args[1], args[2:])[0]


@_command(
    "bf.mexists",
    -3,
    "readonly fast",
    "Checks whether items may be in a Bloom filter.",
    syntax="&key item...",
    complexity="O(K*N) for K hash functions and N items",
)
def bf_mexists(session: Session, args: list[bytes]) -> bytes:
    """Reply false for each item that is certainly absent."""
    return array(_exists(session, args[1], args[2:]))


@_command(
    "bf.card", 2, "readonly fast", "Returns the number of items in a Bloom filter.", since="2.4.4", syntax="&key", complexity="O(1)"
)
def bf_card(session: Session, args: list[bytes]) -> bytes:
    """Reply 0 for a missing key."""
    blob = look_up_blob(session, args[1], TYPE_NAME)
    return integer(0 if blob is None else BloomFilter(blob).items)


@_command(
    "bf.info",
    -2,
    "readonly fast",
    "Returns information about a Bloom filter.",
    syntax="&key [single_value=(CAPACITY|SIZE|FILTERS|ITEMS|EXPANSION)]",
    complexity="O(1)",
)
def bf_info(session: Session, args: list[bytes]) -> bytes:
    """Reply with all fields, or with one."""
    if len(args) > 3:
        raise arity_error(args)
    bloom = _existing(session, args[1])
    fields = {
        b"CAPACITY": (b"Capacity", integer(sum(each.capacity for each in bloom.sub_filters))),
        b"SIZE": (b"Size", integer(_FILTER_BYTES + sum(_SUB_FILTER_BYTES + each.size for each in bloom.sub_filters))),
        b"FILTERS": (b"Number of filters", integer(len(bloom.sub_filters))),
        b"ITEMS": (b"Number of items inserted", integer(bloom.items)),
        b"EXPANSION": (b"Expansion rate", integer(bloom.expansion) if bloom.scales else nil(session.resp)),
    }
    if len(args) == 2:
        return mapping(session.resp, [(simple(name), value) for name, value in fields.values()])
    if args[2].upper() not in fields:
        raise CommandError("Invalid information value")
    name, value = fields[args[2].upper()]
    return array([value]) if session.resp == 2 else mapping(session.resp, [(simple(name), value)])


@_command("bf.debug", 2, "readonly fast", "Describes the sub-filters of a Bloom filter.", syntax="&key", complexity="O(1)")
def bf_debug(session: Session, args: list[bytes]) -> bytes:
    """Reply with the number of items, and one line per sub-filter."""
    bloom = _existing(session, args[1])
    line = b"bytes:%d bits:%d hashes:%d hashwidth:64 capacity:%d size:%d ratio:%g"
    lines = [line % (each.size, each.bits, each.hashes, each.capacity, each.items, each.error_rate) for each in bloom.sub_filters]
    return bulks([b"size:%d" % bloom.items, *lines])


@_command(
    "bf.scandump",
    3,
    "readonly fast",
    "Returns one chunk of a Bloom filter.",
    syntax="&key #iterator",
    complexity="O(N) for a chunk of N bytes",
)
def bf_scandump(session: Session, args: list[bytes]) -> bytes:
    """Reply with the next iterator, which is 0 at the end, and a chunk. The chunk for iterator 0 is the header."""
    bloom = _existing(session, args[1])
    iterator = integer_argument(args[2], "Second argument must be numeric")
    iterator, chunk = read_chunk(bloom.blob, bloom.extents, iterator) if iterator else (1, bloom.dump_header())
    return array([integer(iterator), bulk(chunk)])


@_command(
    "bf.loadchunk",
    4,
    "write denyoom",
    "Restores one chunk of a Bloom filter.",
    syntax="&key #iterator data",
    complexity="O(N) for a chunk of N bytes",
)
def bf_loadchunk(session: Session, args: list[bytes]) -> bytes:
    """Load one reply of BF.SCANDUMP."""
    iterator, chunk = integer_argument(args[2], "ERR Second argument must be numeric"), args[3]
    blob = own_blob(session, args[1], TYPE_NAME)
    if blob is None:
        if iterator != 1:
            raise CommandError(NOT_FOUND)
        blob = BloomFilter.from_dump_header(chunk, reserve_for(session)).blob
    else:
        if iterator < max(1, len(chunk)):
            raise CommandError(BAD_DATA)
        rest = locate(BloomFilter(blob).extents, iterator - 1 - len(chunk))
        if rest is None:
            raise CommandError("ERR invalid offset - no link found")
        if len(chunk) > rest[1]:
            raise CommandError("ERR invalid chunk - Too big for current filter")
        blob.write(rest[0], chunk)
    blob_changed(session, args[1], blob)
    return OK
