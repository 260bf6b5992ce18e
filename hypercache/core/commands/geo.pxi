# Geospatial commands. Locations are stored as sorted set scores. The arithmetic matches `hypercache.resp.commands.types.geohash`
# step by step, so that the results are identical.

cdef enum:
    PLACE_STEPS = 26
    PLACES_AT_ONCE_MAX_COUNT = 16
    AREA_CELLS_COUNT = 9

cdef double LONGITUDE_MOST = 180.0
cdef double LATITUDE_MOST = 85.05112878
cdef double EARTH_RADIUS_METERS = 6372797.560856
cdef double MERCATOR_MOST = 20037726.37
cdef double DEGREE = 3.141592653589793 / 180.0
cdef const char* GEOHASH_DIGITS = b"0123456789bcdefghjkmnpqrstuvwxyz"

cdef struct Place:
    double longitude
    double latitude

cdef struct Cell:
    int64_t east
    int64_t north
    int steps

cdef struct Search:
    Place center
    double radius, width, height, unit
    bint located, measured, boxed
    int64_t count
    bint any, ordered, descending, with_distance, with_score, with_place, stores_distance

cdef struct Near:
    double away
    Member member
    # The sort key. Ties keep the order in which they were found.
    double rank
    int64_t number


cdef uint64_t spread(uint64_t number) noexcept nogil:
    """Spread a number's bits to the even positions."""
    number = (number | number << 16) & 0x0000FFFF0000FFFFULL
    number = (number | number << 8) & 0x00FF00FF00FF00FFULL
    number = (number | number << 4) & 0x0F0F0F0F0F0F0F0FULL
    number = (number | number << 2) & 0x3333333333333333ULL
    return (number | number << 1) & 0x5555555555555555ULL


cdef uint64_t every_other(uint64_t number) noexcept nogil:
    """Collect the bits at the even positions."""
    number &= 0x5555555555555555ULL
    number = (number | number >> 1) & 0x3333333333333333ULL
    number = (number | number >> 2) & 0x0F0F0F0F0F0F0F0FULL
    number = (number | number >> 4) & 0x00FF00FF00FF00FFULL
    number = (number | number >> 8) & 0x0000FFFF0000FFFFULL
    return (number | number >> 16) & 0x00000000FFFFFFFFULL


cdef Cell cell_of(Place* place, int steps, double highest) noexcept nogil:
    """Return a location's geohash cell on a map whose latitudes end at `highest`."""
    cdef double count = <double>(1 << steps)
    cdef Cell cell
    cell.east = <int64_t>((place.longitude + LONGITUDE_MOST) / (2 * LONGITUDE_MOST) * count)
    cell.north = <int64_t>((place.latitude + highest) / (2 * highest) * count)
    cell.steps = steps
    return cell


cdef inline uint64_t number_of(Cell* cell) noexcept nogil:
    return spread(<uint64_t>cell.north) | spread(<uint64_t>cell.east) << 1


cdef void bounds_of(Cell* cell, double* bounds) noexcept nogil:
    """Write a cell's west, south, east and north bounds in degrees."""
    cdef double count = <double>(1 << cell.steps)
    bounds[0] = -LONGITUDE_MOST + (cell.east / count) * (2 * LONGITUDE_MOST)
    bounds[1] = -LATITUDE_MOST + (cell.north / count) * (2 * LATITUDE_MOST)
    bounds[2] = -LONGITUDE_MOST + ((cell.east + 1) / count) * (2 * LONGITUDE_MOST)
    bounds[3] = -LATITUDE_MOST + ((cell.north + 1) / count) * (2 * LATITUDE_MOST)


cdef bint place_of_score(double score, Place* place) noexcept nogil:
    """Decode a score into a location. Return False if it is not a geohash."""
    cdef Cell cell
    cdef double[4] bounds
    if not 0 <= score < <double>(1LL << 53):
        return False
    cell.east, cell.north, cell.steps = every_other(<uint64_t>score >> 1), every_other(<uint64_t>score), PLACE_STEPS
    bounds_of(&cell, bounds)
    place.longitude = max(-LONGITUDE_MOST, min(LONGITUDE_MOST, (bounds[0] + bounds[2]) / 2))
    place.latitude = max(-LATITUDE_MOST, min(LATITUDE_MOST, (bounds[1] + bounds[3]) / 2))
    return True


cdef double distance(Place first, Place second) noexcept nogil:
    """Return the great-circle distance between two locations in meters."""
    cdef double lift = sin((second.longitude * DEGREE - first.longitude * DEGREE) / 2)
    cdef double south = first.latitude * DEGREE, north = second.latitude * DEGREE, height
    if lift == 0:
        return EARTH_RADIUS_METERS * fabs(north - south)
    height = sin((north - south) / 2)
    return 2.0 * EARTH_RADIUS_METERS * asin(sqrt(height * height + cos(south) * cos(north) * lift * lift))


cdef bint to_place(Argument* text, Place* place) except -1:
    """Parse longitude and latitude. Return False to fall back to Python."""
    if not to_score(text[0].at, text[0].size, &place.longitude) or not to_score(text[1].at, text[1].size, &place.latitude):
        return False
    return fabs(place.longitude) <= LONGITUDE_MOST and fabs(place.latitude) <= LATITUDE_MOST


cdef bint to_unit(Argument* text, double* meters) noexcept nogil:
    if is_word(text, b"M", 1):
        meters[0] = 1
    elif is_word(text, b"KM", 2):
        meters[0] = 1000
    elif is_word(text, b"FT", 2):
        meters[0] = 0.3048
    elif is_word(text, b"MI", 2):
        meters[0] = 1609.34
    else:
        return False
    return True


cdef int answer_length(double length, Output* out) except -1:
    cdef char* text = PyOS_double_to_string(length, c"f", 4, 0, NULL)
    add_bulk(out, text, strlen(text))
    PyMem_Free(text)
    return 0


cdef int answer_place(Engine engine, Place* place, Output* out) except -1:
    cdef double degrees
    cdef char* text
    cdef size_t size
    add(out, b"*2\r\n", 4)
    for degrees in (place.longitude, place.latitude):
        text = PyOS_double_to_string(degrees, c"f", 17, 0, NULL)
        size = strlen(text)
        while text[size - 1] == c"0":
            size -= 1
        if text[size - 1] == c".":
            size -= 1
        if engine.resp3:
            add(out, b",", 1)
            add(out, text, size)
            add(out, b"\r\n", 2)
        else:
            add_bulk(out, text, size)
        PyMem_Free(text)
    return 0


cdef bint answer_places(Engine engine, Request* request, Argument* a, Member* members, int size, Output* out) except -1:
    """Run ``GEOPOS|GEOHASH key member …`` or ``GEODIST key member member [unit]``."""
    cdef int op = request.op, count = request.count, at, there, digit
    cdef size_t replies = out.size
    cdef Place place, other
    cdef Cell cell
    cdef double unit = 1
    cdef char[11] text
    if op == GEODIST:
        if not 4 <= count <= 5 or (count == 5 and not to_unit(&a[4], &unit)):
            return False
        at, there = place_of_member(members, size, &a[2]), place_of_member(members, size, &a[3])
        if at < 0 or there < 0:
            engine.answer_nil(out)
            return True
        if not place_of_score(members[at].score, &place) or not place_of_score(members[there].score, &other):
            return False
        answer_length(distance(place, other) / unit, out)
        return True
    add_number(out, c"*", count - 2)
    for at in range(2, count):
        there = place_of_member(members, size, &a[at])
        if there < 0:
            if engine.resp3 or op == GEOHASH:
                engine.answer_nil(out)
            else:
                add(out, b"*-1\r\n", 5)
            continue
        if not place_of_score(members[there].score, &place):
            out.size = replies
            return False
        if op == GEOPOS:
            answer_place(engine, &place, out)
            continue
        cell = cell_of(&place, PLACE_STEPS, 90.0)
        for digit in range(1, 11):
            text[digit - 1] = GEOHASH_DIGITS[number_of(&cell) >> (52 - 5 * digit) & 31]
        text[10] = c"0"
        add_bulk(out, text, 11)
    return True


cdef struct Placing:
    # The ZADD request equivalent to a GEOADD.
    Request request
    Argument[5 + 2 * PLACES_AT_ONCE_MAX_COUNT] texts
    char[PLACES_AT_ONCE_MAX_COUNT][NUMBER_MAX_BYTES] digits


cdef bint read_placing(Request* request, Argument* a, Placing* placing) except -1:
    """Parse ``GEOADD key [NX|XX] [CH] longitude latitude member …``. Return False to fall back to Python."""
    cdef int count = request.count, at = 2, some
    cdef Argument* texts = placing.texts
    cdef Place place
    cdef Cell cell
    placing.request = request[0]
    while at < count and at < 5 and (is_word(&a[at], b"NX", 2) or is_word(&a[at], b"XX", 2) or is_word(&a[at], b"CH", 2)):
        texts[at] = a[at]
        at += 1
    if at == count or (count - at) % 3 or (count - at) // 3 > PLACES_AT_ONCE_MAX_COUNT:
        return False
    placing.request.count = at
    for some in range((count - at) // 3):
        if not to_place(&a[at], &place):
            return False
        cell = cell_of(&place, PLACE_STEPS, LATITUDE_MOST)
        texts[placing.request.count].at = placing.digits[some]
        texts[placing.request.count].size = number_text(<int64_t>number_of(&cell), placing.digits[some])
        texts[placing.request.count + 1] = a[at + 2]
        placing.request.count += 2
        at += 3
    return True


cdef int add_places(Engine engine, Request* request, Argument* a, Making* made, Output* out) except -1:
    """Run ``GEOADD``."""
    cdef Placing placing
    if not read_placing(request, a, &placing):
        return NOT_HERE
    return add_members(engine, &placing.request, placing.texts, made, out)


# Searches

cdef bint search_places(Engine engine, Request* request, Argument* a, Output* out) except -1:
    """Run GEOSEARCH, GEOSEARCHSTORE or a GEORADIUS variant. Return False to fall back to Python."""
    cdef int first = 2 if request.op == GEOSEARCHSTORE else 1
    cdef Source source
    cdef LongSortedSet large = None
    cdef Search search
    cdef Output found = Output(NULL, 0, 0)
    cdef int64_t size
    if request.count < 5:
        return False
    if open_source(engine, request, first, &source):
        if source.record == NULL or value_at(source.record)[0] != ZSET_CODE:
            return False
    elif source.record != NULL and source.record.value_size == OBJECT and type(value_of(source.record)) is LongSortedSet:
        large = value_of(source.record)
    else:
        return False
    if not read_search(request, a, first + 1, &source, large, &search):
        return False
    try:
        size = find_near(&search, &source, large, &found)
        if size < 0:
            return False
        use_source(engine, &source)
        if request.op != GEOSEARCHSTORE:
            answer_near(engine, &search, <Near*>found.at, size, out)
        elif store_near(engine, a, &search, <Near*>found.at, size):
            add_number(out, c":", size)
        else:
            return False
    finally:
        free(found.at)
    engine.count_look(source.record)
    return True


cdef bint store_near(Engine engine, Argument* a, Search* search, Near* found, int64_t size) except -1:
    cdef Member[MEMBERS_MAX_COUNT] members
    cdef int at
    if size > MEMBERS_MAX_COUNT:
        return False
    for at in range(<int>size):
        if search.stores_distance:
            found[at].member.score = found[at].away / search.unit
        if place_of_member(members, at, &found[at].member.text) >= 0:
            return False
        put_in_order(members, at, &found[at].member)
    return store_members(engine, a, members, <int>size)


cdef int answer_near(Engine engine, Search* search, Near* found, int64_t size, Output* out) except -1:
    cdef Place place
    cdef int64_t at
    add_number(out, c"*", size)
    for at in range(size):
        if search.with_distance or search.with_score or search.with_place:
            add_number(out, c"*", 1 + search.with_distance + search.with_score + search.with_place)
        add_bulk(out, found[at].member.text.at, found[at].member.text.size)
        if search.with_distance:
            answer_length(found[at].away / search.unit, out)
        if search.with_score:
            add_number(out, c":", <int64_t>found[at].member.score)
        if search.with_place:
            place_of_score(found[at].member.score, &place)
            answer_place(engine, &place, out)
    return 0


cdef bint locate(Source* source, LongSortedSet large, Argument* member, Place* place) noexcept:
    """Find a member's location. Return False if it has none."""
    cdef Row* row
    cdef int there
    if large is not None:
        row = find_row(&large.rows, member)
        return row != NULL and place_of_score(row_score(row), place)
    there = place_of_member(source.members, source.count, member)
    return there >= 0 and place_of_score(source.members[there].score, place)


cdef bint read_search(Request* request, Argument* a, int at, Source* source, LongSortedSet large, Search* search) except -1:
    """Parse a search's arguments. Return False if they are invalid or rare."""
    cdef int op = request.op, count = request.count
    cdef bint stores = op == GEOSEARCHSTORE, searches = op in (GEOSEARCH, GEOSEARCHSTORE)
    memset(search, 0, sizeof(Search))
    if not searches:
        # A location or a member, then a radius.
        if op in (GEORADIUS, GEORADIUS_RO):
            if count < 6 or not to_place(&a[at], &search.center):
                return False
            at += 2
        else:
            if not locate(source, large, &a[at], &search.center):
                return False
            at += 1
        if not to_score(a[at].at, a[at].size, &search.radius) or search.radius < 0 or not to_unit(&a[at + 1], &search.unit):
            return False
        search.radius *= search.unit
        search.located = search.measured = True
        at += 2
    while at < count:
        if is_word(&a[at], b"WITHDIST", 8) and not stores:
            search.with_distance = True
        elif is_word(&a[at], b"WITHHASH", 8) and not stores:
            search.with_score = True
        elif is_word(&a[at], b"WITHCOORD", 9) and not stores:
            search.with_place = True
        elif is_word(&a[at], b"ANY", 3):
            search.any = True
        elif is_word(&a[at], b"ASC", 3) or is_word(&a[at], b"DESC", 4):
            search.ordered, search.descending = True, a[at].size == 4
        elif is_word(&a[at], b"STOREDIST", 9) and stores:
            search.stores_distance = True
        elif at + 1 == count:
            return False
        elif is_word(&a[at], b"COUNT", 5):
            if not to_int64(a[at + 1].at, a[at + 1].size, &search.count) or search.count <= 0:
                return False
            at += 1
        elif not searches:
            return False
        elif is_word(&a[at], b"FROMMEMBER", 10) and not search.located:
            if not locate(source, large, &a[at + 1], &search.center):
                return False
            search.located = True
            at += 1
        elif at + 2 == count or search.measured and not is_word(&a[at], b"FROMLONLAT", 10):
            return False
        elif is_word(&a[at], b"FROMLONLAT", 10) and not search.located:
            if not to_place(&a[at + 1], &search.center):
                return False
            search.located = True
            at += 2
        elif is_word(&a[at], b"BYRADIUS", 8):
            if not to_score(a[at + 1].at, a[at + 1].size, &search.radius) or not to_unit(&a[at + 2], &search.unit):
                return False
            search.radius *= search.unit
            search.measured = search.radius >= 0
            at += 2
        elif at + 3 < count and is_word(&a[at], b"BYBOX", 5):
            if not to_score(a[at + 1].at, a[at + 1].size, &search.width) or not to_score(a[at + 2].at, a[at + 2].size, &search.height):
                return False
            if not to_unit(&a[at + 3], &search.unit):
                return False
            search.width *= search.unit
            search.height *= search.unit
            search.measured = search.width >= 0 and search.height >= 0
            search.boxed = True
            at += 3
        else:
            return False
        at += 1
    return search.located and search.measured and (search.count > 0 or not search.any)


cdef int64_t find_near(Search* search, Source* source, LongSortedSet large, Output* found) except -2:
    """Collect the members in the area, in the requested order. Return their number, or -1 to fall back to Python."""
    cdef Cell[AREA_CELLS_COUNT] cells
    cdef int count = cells_around(search, cells), at, place = 0
    cdef int64_t size = 0
    cdef double lowest, beyond
    cdef Spot spot
    cdef Scored* scored
    cdef Place there
    cdef Near one
    for at in range(count):
        lowest = <double>(number_of(&cells[at]) << 2 * (PLACE_STEPS - cells[at].steps))
        beyond = <double>((number_of(&cells[at]) + 1) << 2 * (PLACE_STEPS - cells[at].steps))
        place = 0
        if large is not None:
            spot = seek_score(&large.ranks, lowest, b"", 0, False)
        while not (search.any and size == search.count):
            if large is None and place < source.count:
                one.member = source.members[place]
                place += 1
            elif large is not None and spot.at < large.ranks.counts[spot.block]:
                scored = next_scored(&large.ranks, &spot)
                one.member.score = scored.score
                if scored.score < beyond:
                    see_text(scored.row, &one.member.text)
            else:
                break
            if one.member.score >= beyond:
                break
            if one.member.score < lowest:
                continue
            if not place_of_score(one.member.score, &there):
                return -1
            one.away = distance_within(search, there)
            if one.away >= 0:
                one.rank, one.number = -one.away if search.descending else one.away, size
                add(found, <char*>&one, sizeof(Near))
                size += 1
    if size > 1 and (search.ordered or (search.count and not search.any)):
        qsort(found.at, size, sizeof(Near), by_distance)
    return min(size, search.count) if search.count else size


cdef int by_distance(const void* one, const void* other) noexcept nogil:
    cdef const Near* first = <const Near*>one
    cdef const Near* second = <const Near*>other
    return 1 if first.rank > second.rank or (first.rank == second.rank and first.number > second.number) else -1


cdef double distance_within(Search* search, Place place) noexcept nogil:
    """Return a location's distance from the center, or -1 if it is outside the area."""
    cdef Place one, other
    cdef double away
    if not search.boxed:
        away = distance(search.center, place)
        return away if away <= search.radius else -1
    one.longitude, one.latitude = 0, place.latitude
    other.longitude, other.latitude = 0, search.center.latitude
    if distance(one, other) > search.height / 2:
        return -1
    other.longitude, other.latitude = search.center.longitude, place.latitude
    if distance(place, other) > search.width / 2:
        return -1
    return distance(search.center, place)


cdef int steps_for(double radius, double latitude) noexcept nogil:
    """Return the geohash precision at which 9 cells cover a circle."""
    cdef int steps = -1
    if radius == 0:
        return PLACE_STEPS
    while radius < MERCATOR_MOST:
        radius *= 2
        steps += 1
    steps -= (fabs(latitude) > 66) + (fabs(latitude) > 80)
    return max(1, min(<int>PLACE_STEPS, steps))


cdef inline Cell beside(Cell* cell, int east, int north) noexcept nogil:
    """Return the cell at an offset to the east and north, wrapping around the map."""
    cdef int64_t mask = (1 << cell.steps) - 1
    cdef Cell other
    other.east, other.north, other.steps = (cell.east + east) & mask, (cell.north + north) & mask, cell.steps
    return other


cdef int cells_around(Search* search, Cell* found) noexcept nogil:
    """Find cells that cover the search area. Return their number."""
    cdef double high = search.height / 2 if search.boxed else search.radius, wide = search.width / 2 if search.boxed else search.radius
    cdef double longitude = search.center.longitude, latitude = search.center.latitude
    cdef double up = high / EARTH_RADIUS_METERS / DEGREE
    # The latitude at which the area spans the most degrees.
    cdef double edge = latitude - up if latitude < 0 else latitude + up
    cdef double aside = wide / EARTH_RADIUS_METERS / cos(edge * DEGREE) / DEGREE
    cdef double west = longitude - aside, south = latitude - up, east = longitude + aside, north = latitude + up
    cdef int steps = steps_for(sqrt(wide * wide + high * high) if search.boxed else search.radius, latitude)
    cdef Cell middle = cell_of(&search.center, steps, LATITUDE_MOST)
    cdef Cell[4] sides
    cdef Cell other
    cdef double[4][4] bounds
    cdef double[4] own
    cdef int[8] easts = [0, 0, 1, -1, 1, -1, 1, -1]
    cdef int[8] norths = [1, -1, 0, 0, 1, 1, -1, -1]
    cdef int at, count = 1
    if steps > 1:
        for at in range(4):
            sides[at] = beside(&middle, easts[at], norths[at])
            bounds_of(&sides[at], bounds[at])
        if bounds[0][3] < north or bounds[1][1] > south or bounds[2][2] < east or bounds[3][0] > west:
            steps -= 1
            middle = cell_of(&search.center, steps, LATITUDE_MOST)
    bounds_of(&middle, own)
    found[0] = middle
    for at in range(8):
        if steps >= 2 and (
            (norths[at] < 0 and own[1] < south)
            or (norths[at] > 0 and own[3] > north)
            or (easts[at] < 0 and own[0] < west)
            or (easts[at] > 0 and own[2] > east)
        ):
            continue
        other = beside(&middle, easts[at], norths[at])
        if other.east != found[count - 1].east or other.north != found[count - 1].north:
            found[count] = other
            count += 1
    return count
