"""The ``CF.*`` commands, with the replies and error texts of Redis 8."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.commands import (
    LITTLE,
    OK,
    CommandError,
    Needs,
    array,
    blob_changed,
    boolean,
    bulk,
    bulk_or_nil,
    command,
    integer,
    look_up_blob,
    mapping,
    own_blob,
    simple,
)
from hypercache.filters.cuckoo import BUCKET_SIZE_MAX, SUB_FILTERS_MAX, TYPE_NAME, CuckooFilter
from hypercache.filters.shared import (
    CAPACITY_MAX,
    EXISTS,
    EXPANSION_MAX,
    NOT_FOUND,
    UNKNOWN_ARGUMENT,
    NoMemoryError,
    arity_error,
    integer_argument,
    locate,
    read_chunk,
    read_or_none,
    reserve_for,
)

if TYPE_CHECKING:
    from hypercache.commands import Session

_CAPACITY: Final = 1024
_BUCKET_SIZE: Final = 2
_ITERATIONS: Final = 20
_EXPANSION: Final = 1
_ITERATIONS_MAX: Final = 65_535

# The outcomes of adding an item, as CF.INSERTNX reports them.
_ADDED: Final = 1
_PRESENT: Final = 0
_FULL: Final = -1

# The sizes of Redis' structures, which CF.INFO includes.
_FILTER_BYTES: Final = 40
_SUB_FILTER_BYTES: Final = 16

_ADD_COMPLEXITY: Final = "O(K+I) for K sub-filters and at most I iterations"
_INSERT_COMPLEXITY: Final = "O(N*(K+I)) for N items, K sub-filters and at most I iterations"
_INSERT_SYNTAX: Final = "&key [CAPACITY:#capacity] [NOCREATE] ITEMS item..."

_command = partial(command, keys=(1, 1, 1), group="cf", belongs="cuckoo", needs=Needs.KEY, allocates=LITTLE)


def _existing(session: Session, key: bytes) -> CuckooFilter:
    blob = look_up_blob(session, key, TYPE_NAME)
    if blob is None:
        raise CommandError(NOT_FOUND)
    return CuckooFilter(blob)


def _for_reading(session: Session, key: bytes) -> CuckooFilter | None:
    blob = read_or_none(lambda: look_up_blob(session, key, TYPE_NAME))
    return None if blob is None else CuckooFilter(blob)


def _for_removing(session: Session, key: bytes, error_line: str) -> CuckooFilter:
    blob = read_or_none(lambda: own_blob(session, key, TYPE_NAME))
    if blob is None:
        raise CommandError(error_line)
    return CuckooFilter(blob)


def _for_adding(session: Session, key: bytes, capacity: int) -> CuckooFilter:
    """Return a filter that may be modified. A missing one is created, unless ``capacity`` is 0."""
    blob = own_blob(session, key, TYPE_NAME)
    if blob is None:
        if not capacity:
            raise CommandError(NOT_FOUND)
        return CuckooFilter.create(capacity, _BUCKET_SIZE, _ITERATIONS, _EXPANSION, reserve_for(session))
    cuckoo = CuckooFilter(blob)
    if cuckoo.sub_filters >= SUB_FILTERS_MAX:
        raise CommandError("Maximum expansions reached")
    return cuckoo


def _add(session: Session, args: list[bytes], *, unique: bool) -> bytes:
    cuckoo = _for_adding(session, args[1], _CAPACITY)
    if unique and args[2] in cuckoo:
        return boolean(session.resp, False)
    if not cuckoo.add(args[2], reserve_for(session)):
        raise CommandError("Filter is full")
    blob_changed(session, args[1], cuckoo.save())
    return boolean(session.resp, True)


def _insert(session: Session, args: list[bytes], *, unique: bool) -> list[int]:
    """Return the outcome for each item of CF.INSERT or CF.INSERTNX. As in Redis, only the first letter of an option counts."""
    capacity, creates, rest = _CAPACITY, True, iter(args[2:])
    for argument in rest:
        letter = argument[:1].upper()
        if letter == b"I":
            break
        if letter == b"N":
            creates = False
        elif letter != b"C":
            raise CommandError(UNKNOWN_ARGUMENT)
        elif (value := next(rest, None)) is not None:
            out_of_range = f"Capacity must be in the range [cf-bucket-size * 2, {CAPACITY_MAX}]"
            capacity = integer_argument(value, "Bad capacity", range(2 * _BUCKET_SIZE, CAPACITY_MAX + 1), out_of_range)
    items = list(rest)
    if not items:
        raise arity_error(args)
    cuckoo, reserve = _for_adding(session, args[1], capacity if creates else 0), reserve_for(session)

    def add(item: bytes) -> int:
        try:
            return _PRESENT if unique and item in cuckoo else _ADDED if cuckoo.add(item, reserve) else _FULL
        except NoMemoryError:
            return _FULL

    outcomes = list(map(add, items))
    if _ADDED in outcomes:
        blob_changed(session, args[1], cuckoo.save())
    return outcomes


@_command(
    "cf.reserve",
    -3,
    "write denyoom fast",
    "Creates an empty cuckoo filter.",
    syntax="&key #capacity [BUCKETSIZE:#bucketsize] [MAXITERATIONS:#maxiterations] [EXPANSION:#expansion]",
    complexity="O(1)",
)
def cf_reserve(session: Session, args: list[bytes]) -> bytes:
    """Create a filter. As in Redis, unknown options are ignored, and the first of repeated ones counts."""
    if not len(args) % 2:
        raise arity_error(args)
    capacity = integer_argument(args[2], "Bad capacity")
    given = {args[i].upper(): args[i + 1] for i in reversed(range(3, len(args), 2))}

    def option(name: str, default: int, lowest: int, highest: int) -> int:
        out_of_range = f"{name}: value must be in the range [{lowest}, {highest}]"
        argument = given.get(name.encode(), b"%d" % default)
        return integer_argument(argument, f"Couldn't parse {name}", range(lowest, highest + 1), out_of_range)

    iterations = option("MAXITERATIONS", _ITERATIONS, 1, _ITERATIONS_MAX)
    bucket_size = option("BUCKETSIZE", _BUCKET_SIZE, 1, BUCKET_SIZE_MAX)
    expansion = option("EXPANSION", _EXPANSION, 0, EXPANSION_MAX)
    if not 2 * bucket_size <= capacity <= CAPACITY_MAX:
        raise CommandError(f"Capacity must be in the range [2 * BUCKETSIZE, {CAPACITY_MAX}]")
    if own_blob(session, args[1], TYPE_NAME) is not None:
        raise CommandError(EXISTS)
    blob_changed(session, args[1], CuckooFilter.create(capacity, bucket_size, iterations, expansion, reserve_for(session)).blob)
    return OK


@_command("cf.add", 3, "write denyoom", "Adds an item to a cuckoo filter.", syntax="&key item", complexity=_ADD_COMPLEXITY)
def cf_add(session: Session, args: list[bytes]) -> bytes:
    """Add the item, even if it is present."""
    return _add(session, args, unique=False)


@_command(
    "cf.addnx",
    3,
    "write denyoom",
    "Adds an item to a cuckoo filter unless it seems to be present.",
    syntax="&key item",
    complexity=_ADD_COMPLEXITY,
)
def cf_addnx(session: Session, args: list[bytes]) -> bytes:
    """Reply whether the item was added."""
    return _add(session, args, unique=True)


@_command("cf.insert", -4, "write denyoom", "Adds items to a cuckoo filter.", syntax=_INSERT_SYNTAX, complexity=_INSERT_COMPLEXITY)
def cf_insert(session: Session, args: list[bytes]) -> bytes:
    """Reply 1 or -1 (full) for each item; in RESP3, true or false."""
    outcomes = _insert(session, args, unique=False)
    return array([integer(each) if session.resp == 2 else boolean(session.resp, each == _ADDED) for each in outcomes])


@_command(
    "cf.insertnx",
    -4,
    "write denyoom",
    "Adds the items that seem to be absent to a cuckoo filter.",
    syntax=_INSERT_SYNTAX,
    complexity=_INSERT_COMPLEXITY,
)
def cf_insertnx(session: Session, args: list[bytes]) -> bytes:
    """Reply 1, 0 (present) or -1 (full) for each item."""
    return array([integer(each) for each in _insert(session, args, unique=True)])


@_command(
    "cf.exists",
    3,
    "readonly fast",
    "Checks whether an item may be in a cuckoo filter.",
    syntax="&key item",
    complexity="O(K) for K sub-filters",
)
def cf_exists(session: Session, args: list[bytes]) -> bytes:
    """Reply false if the item is certainly absent."""
    return boolean(session.resp, args[2] in (_for_reading(session, args[1]) or ()))


@_command(
    "cf.mexists",
    -3,
    "readonly fast",
    "Checks whether items may be in a cuckoo filter.",
    syntax="&key item...",
    complexity="O(K*N) for K sub-filters and N items",
)
def cf_mexists(session: Session, args: list[bytes]) -> bytes:
    """Reply false for each item that is certainly absent."""
    present = _for_reading(session, args[1]) or ()
    return array([boolean(session.resp, item in present) for item in args[2:]])


@_command(
    "cf.count",
    3,
    "readonly fast",
    "Estimates how often an item is in a cuckoo filter.",
    syntax="&key item",
    complexity="O(K) for K sub-filters",
)
def cf_count(session: Session, args: list[bytes]) -> bytes:
    """Reply with an estimate that is never too low."""
    cuckoo = _for_reading(session, args[1])
    return integer(0 if cuckoo is None else cuckoo.count(args[2]))


@_command(
    "cf.del",
    3,
    "write fast",
    "Deletes one occurrence of an item from a cuckoo filter.",
    syntax="&key item",
    complexity="O(K) for K sub-filters",
)
def cf_del(session: Session, args: list[bytes]) -> bytes:
    """Reply whether the item was found."""
    cuckoo = _for_removing(session, args[1], "Not found")
    is_deleted = cuckoo.delete(args[2])
    if is_deleted:
        blob_changed(session, args[1], cuckoo.save())
    return boolean(session.resp, is_deleted)


@_command(
    "cf.compact",
    2,
    "write",
    "Moves the items of a cuckoo filter to its first sub-filters.",
    syntax="&key",
    complexity="O(K*N) for K sub-filters and N items",
)
def cf_compact(session: Session, args: list[bytes]) -> bytes:
    """Free the sub-filters that deletions have made unnecessary."""
    cuckoo = _for_removing(session, args[1], "Cuckoo filter was not found")
    cuckoo.compact()
    blob_changed(session, args[1], cuckoo.save())
    return OK


@_command("cf.info", 2, "readonly fast", "Returns information about a cuckoo filter.", syntax="&key", complexity="O(1)")
def cf_info(session: Session, args: list[bytes]) -> bytes:
    """Reply with a map of the filter's parameters and counters."""
    cuckoo = _existing(session, args[1])
    fields = {
        b"Size": _FILTER_BYTES + sum(_SUB_FILTER_BYTES + length for _, length in cuckoo.extents),
        b"Number of buckets": cuckoo.buckets,
        b"Number of filters": cuckoo.sub_filters,
        b"Number of items inserted": cuckoo.items,
        b"Number of items deleted": cuckoo.deletes,
        b"Bucket size": cuckoo.bucket_size,
        b"Expansion rate": cuckoo.expansion,
        b"Max iterations": cuckoo.max_iterations,
    }
    return mapping(session.resp, [(simple(name), integer(value)) for name, value in fields.items()])


@_command("cf.debug", 2, "readonly fast", "Describes a cuckoo filter in one line.", syntax="&key", complexity="O(1)")
def cf_debug(session: Session, args: list[bytes]) -> bytes:
    """Reply with the fields of CF.INFO as text."""
    cuckoo = _existing(session, args[1])
    counts = f"buckets:{cuckoo.buckets} items:{cuckoo.items} deletes:{cuckoo.deletes} filters:{cuckoo.sub_filters}"
    return bulk(
        f"bktsize:{cuckoo.bucket_size} {counts} max_iterations:{cuckoo.max_iterations} expansion:{cuckoo.expansion}".encode()
    )


@_command(
    "cf.scandump",
    3,
    "readonly fast",
    "Returns one chunk of a cuckoo filter.",
    syntax="&key #iterator",
    complexity="O(N) for a chunk of N bytes",
)
def cf_scandump(session: Session, args: list[bytes]) -> bytes:
    """Reply with the next iterator, which is 0 at the end, and a chunk. As in Redis, a filter without items has no chunks."""
    iterator = integer_argument(args[2], "Invalid position", range(1 << 63))
    cuckoo, chunk = _existing(session, args[1]), b""
    if cuckoo.items:
        iterator, chunk = read_chunk(cuckoo.blob, cuckoo.extents, iterator) if iterator else (1, cuckoo.dump_header())
    return array([integer(iterator if chunk else 0), bulk_or_nil(session.resp, chunk or None)])


@_command(
    "cf.loadchunk",
    4,
    "write denyoom",
    "Restores one chunk of a cuckoo filter.",
    syntax="&key #iterator data",
    complexity="O(N) for a chunk of N bytes",
)
def cf_loadchunk(session: Session, args: list[bytes]) -> bytes:
    """Load one reply of CF.SCANDUMP."""
    iterator, chunk = integer_argument(args[2], "Invalid position", range(1, 1 << 63)), args[3]
    blob = own_blob(session, args[1], TYPE_NAME)
    if iterator == 1:
        if blob is not None:
            raise CommandError(EXISTS)
        blob = CuckooFilter.from_dump_header(chunk, reserve_for(session)).blob
    elif blob is None:
        raise CommandError(NOT_FOUND)
    else:
        rest = locate(CuckooFilter(blob).extents, iterator - 1 - len(chunk))
        if rest is None or not 0 < len(chunk) <= rest[1]:
            raise CommandError("Couldn't load chunk!")
        blob.write(rest[0], chunk)
    blob_changed(session, args[1], blob)
    return OK
