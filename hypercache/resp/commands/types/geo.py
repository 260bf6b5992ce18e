"""Geospatial commands. Locations are stored as the scores of a sorted set."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.types.geohash import LATITUDE_MAX, LONGITUDE_MAX, Shape, cell_of, decode_location, distance, geohash
from hypercache.resp.commands.types.scores import by_score, parse_double
from hypercache.resp.commands.types.sorted_sets import zadd
from hypercache.resp.metadata import allocations
from hypercache.resp.replies import EMPTY_ARRAY, array, bulk, bulk_or_nil, integer, nil, null_array
from hypercache.resp.table import Command, command
from hypercache.resp.typed import look_up, stored
from hypercache.values.sorted_sets import SortedSet

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hypercache.resp.session import Session

_UNITS: Final = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}


_command = partial(command, group="geo", keys=(1, 1, 1), since="3.2.0")


def _parse_location(longitude: bytes, latitude: bytes) -> tuple[float, float]:
    x, y = parse_double(longitude), parse_double(latitude)
    if abs(x) > LONGITUDE_MAX or abs(y) > LATITUDE_MAX:
        raise CommandError(f"ERR invalid longitude,latitude pair {x:f},{y:f}")
    return x, y


def _unit(argument: bytes) -> float:
    meters = _UNITS.get(argument.upper())
    if meters is None:
        raise CommandError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return meters


def _coordinate(resp: int, degrees: float) -> bytes:
    shown = f"{degrees:.17f}".rstrip("0").rstrip(".").encode()
    return bulk(shown) if resp == 2 else b",%b\r\n" % shown


def _length(meters: float) -> bytes:
    return bulk(b"%.4f" % meters)


@_command(
    "geoadd",
    -5,
    "write denyoom",
    "Adds one or more members to a geospatial index.",
    access="RW update",
    syntax="&key [condition=(NX|XX)] [change=CH] longitude_latitude_member={%longitude %latitude member}...",
    complexity="O(M log N) for M given members and N in the set",
)
def geoadd(session: Session, args: list[bytes]) -> bytes:
    """Add locations: ``GEOADD key [NX|XX] [CH] longitude latitude member …``."""
    i = 2
    while i < len(args) and args[i].upper() in (b"NX", b"XX", b"CH"):
        i += 1
    if (len(args) - i) % 3 or {b"NX", b"XX"} <= {each.upper() for each in args[2:i]}:
        raise CommandError(SYNTAX_ERROR)
    request = [b"zadd", *args[1:i]]
    for first in range(i, len(args), 3):
        request += (b"%d" % cell_of(*_parse_location(args[first], args[first + 1])).number, args[first + 2])
    return zadd.function(session, request) or b""


def _scores(session: Session, key: bytes) -> Mapping[bytes, float]:
    return look_up(session, key, SortedSet) or {}


@_command(
    "geopos",
    -2,
    "readonly",
    "Returns the longitude and latitude of members from a geospatial index.",
    syntax="&key member...",
    complexity="O(N) for N given members",
)
def geopos(session: Session, args: list[bytes]) -> bytes:
    value = _scores(session, args[1])
    return array(
        [
            array([_coordinate(session.resp, degrees) for degrees in decode_location(value[member])])
            if member in value
            else null_array(session.resp)
            for member in args[2:]
        ]
    )


@_command(
    "geohash",
    -2,
    "readonly",
    "Returns members from a geospatial index as geohash strings.",
    syntax="&key member...",
    complexity="O(N) for N given members",
)
def geohash_(session: Session, args: list[bytes]) -> bytes:
    """Reply with the standard geohash strings of members."""
    value = _scores(session, args[1])
    return array(
        [bulk_or_nil(session.resp, geohash(*decode_location(value[each])) if each in value else None) for each in args[2:]]
    )


@_command(
    "geodist",
    -4,
    "readonly",
    "Returns the distance between two members of a geospatial index.",
    syntax="&key member1 member2 [unit=(M|KM|FT|MI)]",
    complexity="O(1)",
)
def geodist(session: Session, args: list[bytes]) -> bytes:
    """Reply with the distance between two members: ``GEODIST key member member [unit]``."""
    if len(args) > 5:
        raise CommandError(SYNTAX_ERROR)
    unit = _unit(args[4]) if len(args) == 5 else 1.0
    value = look_up(session, args[1], SortedSet)
    if value is None or args[2] not in value or args[3] not in value:
        return nil(session.resp)
    return _length(distance(decode_location(value[args[2]]), decode_location(value[args[3]])) / unit)


# Searches


class _Search(msgspec.Struct):
    """A parsed search: its area and its reply options."""

    center: tuple[float, float] | None = None
    radius: float | None = None
    box: tuple[float, float] | None = None
    unit: float = 1.0
    count: int = 0
    any: bool = False
    descending: bool | None = None
    with_distance: bool = False
    with_score: bool = False
    with_place: bool = False
    target: bytes | None = None
    stores_distance: bool = False
    from_member: bool = False

    def read_distance(self, radius: bytes, unit: bytes) -> None:
        length = parse_double(radius, "need numeric radius")
        if length < 0:
            raise CommandError("ERR radius cannot be negative")
        self.unit = _unit(unit)
        self.radius = length * self.unit

    def read_box(self, width: bytes, height: bytes, unit: bytes) -> None:
        sides = parse_double(width, "need numeric width"), parse_double(height, "need numeric height")
        if min(sides) < 0:
            raise CommandError("ERR height or width cannot be negative")
        self.unit = _unit(unit)
        self.box = sides[0] * self.unit, sides[1] * self.unit

    def read_common(self, args: list[bytes], i: int) -> int:
        """Parse an option common to all searches. Return the index after it, or the same index if it is not one."""
        option = args[i].upper()
        if option == b"WITHDIST":
            self.with_distance = True
        elif option == b"WITHHASH":
            self.with_score = True
        elif option == b"WITHCOORD":
            self.with_place = True
        elif option == b"ANY":
            self.any = True
        elif option in (b"ASC", b"DESC"):
            self.descending = option == b"DESC"
        elif option == b"COUNT" and i + 1 < len(args):
            i += 1
            self.count = parse_int(args[i])
            if self.count <= 0:
                raise CommandError("ERR COUNT must be > 0")
        else:
            return i
        return i + 1

    def _shape(self) -> Shape:
        assert self.center is not None, "the center was parsed"
        width, height = self.box or (None, None)
        return Shape(self.center, self.radius or 0.0, width, height)

    def count_max(self, value: SortedSet) -> int:
        """Return the most matches that `find` collects."""
        ranges = [by_score(b"%d" % cell.scores[0], b"(%d" % cell.scores[1], value) for cell in self._shape().cells()]
        count = sum([each.end - each.begin for each in ranges])
        return min(count, self.count) if self.any else count

    def find(self, value: SortedSet) -> list[tuple[float, float, bytes]]:
        """Return distance, score and member of each match, in the requested order."""
        shape = self._shape()
        limit = self.count if self.any else 0
        found: list[tuple[float, float, bytes]] = []
        for cell in shape.cells():
            lowest, beyond = cell.scores
            for score, member in value.between(lowest, beyond):
                meters = shape.distance_within(decode_location(score))
                if meters is not None:
                    found.append((meters, score, member))
                    if len(found) == limit:
                        break
            if limit and len(found) >= limit:
                break
        if self.descending is not None or (self.count and not self.any):
            found.sort(key=lambda each: each[0], reverse=bool(self.descending))
        return found[: self.count or None]

    def answer(self, session: Session, value: SortedSet | None, event: str) -> bytes:
        """Run the search, and reply with the matches or store them."""
        found = [] if value is None else self.find(value)
        if self.target is not None:
            scores = [(member, meters / self.unit if self.stores_distance else score) for meters, score, member in found]
            stored(session, self.target, SortedSet(scores), "z", event)
            return integer(len(found))
        if not (self.with_distance or self.with_score or self.with_place):
            return array([bulk(member) for _, _, member in found])
        return array([self._match_reply(session.resp, *each) for each in found]) if found else EMPTY_ARRAY

    def _match_reply(self, resp: int, meters: float, score: float, member: bytes) -> bytes:
        parts = [bulk(member)]
        if self.with_distance:
            parts.append(_length(meters / self.unit))
        if self.with_score:
            parts.append(integer(int(score)))
        if self.with_place:
            parts.append(array([_coordinate(resp, degrees) for degrees in decode_location(score)]))
        return array(parts)


def _member_location(value: SortedSet, member: bytes) -> tuple[float, float]:
    if member not in value:
        raise CommandError("ERR could not decode requested zset member")
    return decode_location(value[member])


def _geosearch(session: Session, args: list[bytes], first: int, *, stores: bool) -> bytes:
    """Run GEOSEARCH or GEOSEARCHSTORE. ``first`` is the index of the source key, which the options follow."""
    value = look_up(session, args[first], SortedSet)
    return _parse_geosearch(value, args, first, stores=stores).answer(session, value, "geosearchstore")


def _allocates(parse: Callable[[SortedSet, list[bytes]], _Search], key: int, *, stores: bool) -> allocations.Allocates:
    selects = allocations.part(SortedSet, lambda value, args: parse(value, args).count_max(value), key)
    return allocations.stores(selects) if stores else allocations.computes(selects)


def _parse_geosearch(value: SortedSet | None, args: list[bytes], first: int, *, stores: bool) -> _Search:
    name = args[0].decode(errors="replace")
    search = _Search(target=args[1] if stores else None)
    located = False
    i = first + 1
    while i < len(args):
        following = search.read_common(args, i)
        option, remaining = args[i].upper(), len(args) - i - 1
        if following != i:
            i = following
        elif option == b"STOREDIST" and stores:
            search.stores_distance = True
            i += 1
        elif option == b"FROMMEMBER" and remaining and not (located and not search.from_member):
            search.from_member = located = True
            if value is not None:
                search.center = _member_location(value, args[i + 1])
            i += 2
        elif option == b"FROMLONLAT" and remaining >= 2 and not search.from_member:
            search.center = _parse_location(args[i + 1], args[i + 2])
            located = True
            i += 3
        elif option == b"BYRADIUS" and remaining >= 2 and search.box is None:
            search.read_distance(args[i + 1], args[i + 2])
            i += 3
        elif option == b"BYBOX" and remaining >= 3 and search.radius is None:
            search.read_box(args[i + 1], args[i + 2], args[i + 3])
            i += 4
        else:
            raise CommandError(SYNTAX_ERROR)
    if stores and (search.with_distance or search.with_score or search.with_place):
        raise CommandError("ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
    if not located:
        raise CommandError(f"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
    if search.radius is None and search.box is None:
        raise CommandError(f"ERR exactly one of BYRADIUS and BYBOX can be specified for {name}")
    if search.any and not search.count:
        raise CommandError("ERR the ANY argument requires COUNT argument")
    return search


@_command(
    "geosearch",
    -7,
    "readonly",
    "Queries a geospatial index for members inside an area of a box or a circle.",
    since="6.2.0",
    syntax=(
        "&key from=(FROMMEMBER:member|FROMLONLAT:longitude_latitude={%longitude %latitude}) by=(circle={BYRADIUS:%radius "
        "unit=(M|KM|FT|MI)}|box={BYBOX:%width %height unit=(M|KM|FT|MI)}) [order=(ASC|DESC)] [count={COUNT:#count [ANY]}]"
        " [WITHCOORD] [WITHDIST] [WITHHASH]"
    ),
    allocates=_allocates(partial(_parse_geosearch, first=1, stores=False), 1, stores=False),
    complexity="O(log N + C + M log M) for N members, C in the cells that cover the area, and M matches",
)
def geosearch(session: Session, args: list[bytes]) -> bytes:
    return _geosearch(session, args, 1, stores=False)


@_command(
    "geosearchstore",
    -8,
    "write denyoom",
    "Queries a geospatial index for members inside an area of a box or a circle, and stores the result.",
    keys=(1, 2, 1),
    since="6.2.0",
    access="OW update, RO access",
    syntax=(
        "&destination &source from=(FROMMEMBER:member|FROMLONLAT:longitude_latitude={%longitude %latitude}) "
        "by=(circle={BYRADIUS:%radius unit=(M|KM|FT|MI)}|box={BYBOX:%width %height unit=(M|KM|FT|MI)}) [order=(ASC|DESC)]"
        " [count={COUNT:#count [ANY]}] [STOREDIST]"
    ),
    allocates=_allocates(partial(_parse_geosearch, first=2, stores=True), 2, stores=True),
    complexity="O(log N + C + M log M) for N members, C in the cells that cover the area, and M matches",
)
def geosearchstore(session: Session, args: list[bytes]) -> bytes:
    return _geosearch(session, args, 2, stores=True)


def _parse_radius(value: SortedSet | None, args: list[bytes], *, by_member: bool, stores: bool) -> _Search:
    """Parse a GEORADIUS variant: a circle around a location or a member."""
    search = _Search()
    i = 5 if by_member else 6
    if not by_member:
        search.center = _parse_location(args[2], args[3])
    elif value is not None:
        search.center = _member_location(value, args[2])
    if value is not None or not by_member:
        search.read_distance(args[i - 2], args[i - 1])
    while i < len(args):
        following = search.read_common(args, i)
        if following == i:
            if args[i].upper() not in (b"STORE", b"STOREDIST") or not stores or i + 1 == len(args):
                raise CommandError(SYNTAX_ERROR)
            search.target, search.stores_distance = args[i + 1], args[i].upper() == b"STOREDIST"
            following = i + 2
        i = following
    if search.target is not None and (search.with_distance or search.with_score or search.with_place):
        raise CommandError("ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
    if search.any and not search.count:
        raise CommandError("ERR the ANY argument requires COUNT argument")
    return search


def _radius(name: str, since: str, summary: str, *, by_member: bool, stores: bool, **more: Any) -> Command:
    first = 5 if by_member else 6

    def keys_of(request: Sequence[bytes]) -> Sequence[int]:
        targets = [i + 1 for i in range(first, len(request) - 1) if stores and request[i].upper() in (b"STORE", b"STOREDIST")]
        return [1, *targets[-1:]]

    parse = partial(_parse_radius, by_member=by_member, stores=stores)

    def handler(session: Session, args: list[bytes]) -> bytes:
        value = look_up(session, args[1], SortedSet)
        return parse(value, args).answer(session, value, "georadiusstore")

    return command(
        name,
        -first,
        "write denyoom" if stores else "readonly",
        summary,
        find_keys=keys_of,
        group="geo",
        since=since,
        access="RO access, OW update" if stores else "",
        allocates=_allocates(parse, 1, stores=stores),
        **more,
    )(handler)


georadius = _radius(
    "georadius",
    "3.2.0",
    "Queries an index for members within a distance from a coordinate.",
    by_member=False,
    stores=True,
    syntax=(
        "&key %longitude %latitude %radius unit=(M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [count={COUNT:#count "
        "[ANY]}] [order=(ASC|DESC)] [STORE:&key] [STOREDIST:&key]"
    ),
    key_specs="RO access @1, OW update @STORE/6, OW update @STOREDIST/6",
    complexity="O(log N + C + M log M) for N members, C in the cells that cover the area, and M matches",
)
georadius_ro = _radius(
    "georadius_ro",
    "3.2.10",
    "Read-only variant of GEORADIUS.",
    by_member=False,
    stores=False,
    syntax=(
        "&key %longitude %latitude %radius unit=(M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [count={COUNT:#count "
        "[ANY]}] [order=(ASC|DESC)]"
    ),
    key_specs="RO access @1",
    complexity="O(log N + C + M log M) for N members, C in the cells that cover the area, and M matches",
)
georadiusbymember = _radius(
    "georadiusbymember",
    "3.2.0",
    "Queries an index for members within a distance from a member.",
    by_member=True,
    stores=True,
    syntax=(
        "&key member %radius unit=(M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [count={COUNT:#count [ANY]}] "
        "[order=(ASC|DESC)] [STORE:&key] [STOREDIST:&key]"
    ),
    key_specs="RO access @1, OW update @STORE/5, OW update @STOREDIST/5",
    complexity="O(log N + C + M log M) for N members, C in the cells that cover the area, and M matches",
)
georadiusbymember_ro = _radius(
    "georadiusbymember_ro",
    "3.2.10",
    "Read-only variant of GEORADIUSBYMEMBER.",
    by_member=True,
    stores=False,
    syntax=(
        "&key member %radius unit=(M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [count={COUNT:#count [ANY]}] [order=(ASC|DESC)]"
    ),
    key_specs="RO access @1",
    complexity="O(log N + C + M log M) for N members, C in the cells that cover the area, and M matches",
)
