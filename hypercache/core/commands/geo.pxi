# Geospatial commands. Locations are stored as sorted set scores. The arithmetic matches `hypercache.resp.commands.types.geohash`
# step by step, so that the results are identical.

cdef enum:
    GEOHASH_STEPS = 26
    GEOADD_MAX_COUNT = 16
    AREA_CELLS_COUNT = 9

cdef double LONGITUDE_MAX = 180.0
cdef double LATITUDE_MAX = 85.05112878
cdef double EARTH_RADIUS_METERS = 6372797.560856
cdef double MERCATOR_MAX = 20037726.37
cdef double DEGREE = 3.141592653589793 / 180.0
cdef const char* GEOHASH_DIGITS = b"0123456789bcdefghjkmnpqrstuvwxyz"

cdef struct Location:
    double longitude
    double latitude

cdef struct Cell:
    int64_t east
    int64_t north
    int steps

cdef struct Search:
    Location center
    double radius, width, height, unit
    bint located, measured, boxed
    int64_t count
    bint any, ordered, descending, with_distance, with_score, with_location, stores_distance

cdef struct GeoMatch:
    double distance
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


cdef uint64_t even_bits(uint64_t number) noexcept nogil:
    """Collect the bits at the even positions."""
    number &= 0x5555555555555555ULL
    number = (number | number >> 1) & 0x3333333333333333ULL
    number = (number | number >> 2) & 0x0F0F0F0F0F0F0F0FULL
    number = (number | number >> 4) & 0x00FF00FF00FF00FFULL
    number = (number | number >> 8) & 0x0000FFFF0000FFFFULL
    return (number | number >> 16) & 0x00000000FFFFFFFFULL


cdef Cell cell_of(Location* location, int steps, double highest) noexcept nogil:
    """Return a location's geohash cell on a map whose latitudes end at `highest`."""
    cdef double count = <double>(1 << steps)
    cdef Cell cell
    cell.east = <int64_t>((location.longitude + LONGITUDE_MAX) / (2 * LONGITUDE_MAX) * count)
    cell.north = <int64_t>((location.latitude + highest) / (2 * highest) * count)
    cell.steps = steps
    return cell


cdef inline uint64_t number_of(Cell* cell) noexcept nogil:
    return spread(<uint64_t>cell.north) | spread(<uint64_t>cell.east) << 1


cdef void bounds_of(Cell* cell, double* bounds) noexcept nogil:
    """Write a cell's west, south, east and north bounds in degrees."""
    cdef double count = <double>(1 << cell.steps)
    bounds[0] = -LONGITUDE_MAX + (cell.east / count) * (2 * LONGITUDE_MAX)
    bounds[1] = -LATITUDE_MAX + (cell.north / count) * (2 * LATITUDE_MAX)
    bounds[2] = -LONGITUDE_MAX + ((cell.east + 1) / count) * (2 * LONGITUDE_MAX)
    bounds[3] = -LATITUDE_MAX + ((cell.north + 1) / count) * (2 * LATITUDE_MAX)


cdef bint location_of_score(double score, Location* location) noexcept nogil:
    """Decode a score into a location. Return False if it is not a geohash."""
    cdef Cell cell
    cdef double[4] bounds
    if not 0 <= score < <double>(1LL << 53):
        return False
    cell.east, cell.north, cell.steps = even_bits(<uint64_t>score >> 1), even_bits(<uint64_t>score), GEOHASH_STEPS
    bounds_of(&cell, bounds)
    location.longitude = max(-LONGITUDE_MAX, min(LONGITUDE_MAX, (bounds[0] + bounds[2]) / 2))
    location.latitude = max(-LATITUDE_MAX, min(LATITUDE_MAX, (bounds[1] + bounds[3]) / 2))
    return True


cdef double distance(Location first, Location second) noexcept nogil:
    """Return the great-circle distance between two locations in meters."""
    cdef double lift = sin((second.longitude * DEGREE - first.longitude * DEGREE) / 2)
    cdef double south = first.latitude * DEGREE, north = second.latitude * DEGREE, height
    if lift == 0:
        return EARTH_RADIUS_METERS * fabs(north - south)
    height = sin((north - south) / 2)
    return 2.0 * EARTH_RADIUS_METERS * asin(sqrt(height * height + cos(south) * cos(north) * lift * lift))


cdef bint to_location(Argument* text, Location* location) except -1:
    """Parse longitude and latitude. Return False to fall back to Python."""
    if not to_score(text[0].ptr, text[0].size, &location.longitude) or not to_score(text[1].ptr, text[1].size, &location.latitude):
        return False
    return fabs(location.longitude) <= LONGITUDE_MAX and fabs(location.latitude) <= LATITUDE_MAX


cdef bint to_unit(Argument* string, double* meters) noexcept nogil:
    if is_word(string, b"M", 1):
        meters[0] = 1
    elif is_word(string, b"KM", 2):
        meters[0] = 1000
    elif is_word(string, b"FT", 2):
        meters[0] = 0.3048
    elif is_word(string, b"MI", 2):
        meters[0] = 1609.34
    else:
        return False
    return True


cdef int reply_distance(double length, OutputBuffer* out) except -1:
    cdef char* text = PyOS_double_to_string(length, c"f", 4, 0, NULL)
    add_bulk(out, text, strlen(text))
    PyMem_Free(text)
    return 0


cdef int reply_location(Engine engine, Location* location, OutputBuffer* out) except -1:
    cdef double degrees
    cdef char* text
    cdef size_t size
    add(out, b"*2\r\n", 4)
    for degrees in (location.longitude, location.latitude):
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


cdef bint reply_locations(Engine engine, Request* request, Argument* a, Member* members, int size, OutputBuffer* out) except -1:
    """Run ``GEOPOS|GEOHASH key member …`` or ``GEODIST key member member [unit]``."""
    cdef int op = request.op, count = request.count, i, there, digit
    cdef size_t replies = out.size
    cdef Location location, other
    cdef Cell cell
    cdef double unit = 1
    cdef char[11] text
    if op == GEODIST:
        if not 4 <= count <= 5 or (count == 5 and not to_unit(&a[4], &unit)):
            return False
        i, there = member_index(members, size, &a[2]), member_index(members, size, &a[3])
        if i < 0 or there < 0:
            engine.reply_nil(out)
            return True
        if not location_of_score(members[i].score, &location) or not location_of_score(members[there].score, &other):
            return False
        reply_distance(distance(location, other) / unit, out)
        return True
    add_number(out, c"*", count - 2)
    for i in range(2, count):
        there = member_index(members, size, &a[i])
        if there < 0:
            if engine.resp3 or op == GEOHASH:
                engine.reply_nil(out)
            else:
                add(out, b"*-1\r\n", 5)
            continue
        if not location_of_score(members[there].score, &location):
            out.size = replies
            return False
        if op == GEOPOS:
            reply_location(engine, &location, out)
            continue
        cell = cell_of(&location, GEOHASH_STEPS, 90.0)
        for digit in range(1, 11):
            text[digit - 1] = GEOHASH_DIGITS[number_of(&cell) >> (52 - 5 * digit) & 31]
        text[10] = c"0"
        add_bulk(out, text, 11)
    return True


cdef struct GeoAdd:
    # The ZADD request equivalent to a GEOADD.
    Request request
    Argument[5 + 2 * GEOADD_MAX_COUNT] texts
    char[GEOADD_MAX_COUNT][NUMBER_MAX_BYTES] digits


cdef bint parse_geoadd(Request* request, Argument* a, GeoAdd* placing) except -1:
    """Parse ``GEOADD key [NX|XX] [CH] longitude latitude member …``. Return False to fall back to Python."""
    cdef int count = request.count, i = 2, some
    cdef Argument* strings = placing.texts
    cdef Location location
    cdef Cell cell
    placing.request = request[0]
    while i < count and i < 5 and (is_word(&a[i], b"NX", 2) or is_word(&a[i], b"XX", 2) or is_word(&a[i], b"CH", 2)):
        strings[i] = a[i]
        i += 1
    if i == count or (count - i) % 3 or (count - i) // 3 > GEOADD_MAX_COUNT:
        return False
    placing.request.count = i
    for some in range((count - i) // 3):
        if not to_location(&a[i], &location):
            return False
        cell = cell_of(&location, GEOHASH_STEPS, LATITUDE_MAX)
        strings[placing.request.count].ptr = placing.digits[some]
        strings[placing.request.count].size = format_int64(<int64_t>number_of(&cell), placing.digits[some])
        strings[placing.request.count + 1] = a[i + 2]
        placing.request.count += 2
        i += 3
    return True


cdef int run_geoadd(Engine engine, Request* request, Argument* a, PackedBuilder* builder, OutputBuffer* out) except -1:
    """Run ``GEOADD``."""
    cdef GeoAdd placing
    if not parse_geoadd(request, a, &placing):
        return FALLBACK
    return add_members(engine, &placing.request, placing.texts, builder, out)


# Searches

cdef bint run_geo_search(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Run GEOSEARCH, GEOSEARCHSTORE or a GEORADIUS variant. Return False to fall back to Python."""
    cdef int first = 2 if request.op == GEOSEARCHSTORE else 1
    cdef Source source
    cdef LargeSortedSet large = None
    cdef Search search
    cdef OutputBuffer found = OutputBuffer(NULL, 0, 0)
    cdef int64_t size
    if request.count < 5:
        return False
    if open_source(engine, request, first, &source):
        if source.record == NULL or value_ptr(source.record)[0] != ZSET_CODE:
            return False
    elif source.record != NULL and source.record.value_size == OBJECT and type(value_of(source.record)) is LargeSortedSet:
        large = value_of(source.record)
    else:
        return False
    if not read_search(request, a, first + 1, &source, large, &search):
        return False
    try:
        size = find_matches(&search, &source, large, &found)
        if size < 0:
            return False
        use_source(engine, &source)
        if request.op != GEOSEARCHSTORE:
            reply_matches(engine, &search, <GeoMatch*>found.ptr, size, out)
        elif store_matches(engine, a, &search, <GeoMatch*>found.ptr, size):
            add_number(out, c":", size)
        else:
            return False
    finally:
        free(found.ptr)
    engine.count_lookup(source.record)
    return True


cdef bint store_matches(Engine engine, Argument* a, Search* search, GeoMatch* found, int64_t size) except -1:
    cdef Member* members = allocate_members(size)
    cdef int64_t i
    try:
        for i in range(size):
            members[i] = found[i].member
            if search.stores_distance:
                members[i].score = found[i].distance / search.unit
        qsort(members, size, sizeof(Member), by_rank_order)
        for i in range(1, size):
            # The cells of a very large area may overlap.
            if is_same(&members[i - 1].string, &members[i].string):
                return False
        return size <= INT_MAX and store_any_members(engine, a, members, <int>size)
    finally:
        free(members)


cdef int reply_matches(Engine engine, Search* search, GeoMatch* found, int64_t size, OutputBuffer* out) except -1:
    cdef Location location
    cdef int64_t i
    add_number(out, c"*", size)
    for i in range(size):
        if search.with_distance or search.with_score or search.with_location:
            add_number(out, c"*", 1 + search.with_distance + search.with_score + search.with_location)
        add_bulk(out, found[i].member.string.ptr, found[i].member.string.size)
        if search.with_distance:
            reply_distance(found[i].distance / search.unit, out)
        if search.with_score:
            add_number(out, c":", <int64_t>found[i].member.score)
        if search.with_location:
            location_of_score(found[i].member.score, &location)
            reply_location(engine, &location, out)
    return 0


cdef bint locate(Source* source, LargeSortedSet large, Argument* member, Location* location) noexcept:
    """Find a member's location. Return False if it has none."""
    cdef DictEntry* entry
    cdef int there
    if large is not None:
        entry = dict_find(&large.entries, member)
        return entry != NULL and location_of_score(entry_score(entry), location)
    there = member_index(source.members, source.count, member)
    return there >= 0 and location_of_score(source.members[there].score, location)


cdef bint read_search(Request* request, Argument* a, int i, Source* source, LargeSortedSet large, Search* search) except -1:
    """Parse a search's arguments. Return False if they are invalid or rare."""
    cdef int op = request.op, count = request.count
    cdef bint stores = op == GEOSEARCHSTORE, searches = op in (GEOSEARCH, GEOSEARCHSTORE)
    memset(search, 0, sizeof(Search))
    if not searches:
        # A location or a member, then a radius.
        if op in (GEORADIUS, GEORADIUS_RO):
            if count < 6 or not to_location(&a[i], &search.center):
                return False
            i += 2
        else:
            if not locate(source, large, &a[i], &search.center):
                return False
            i += 1
        if not to_score(a[i].ptr, a[i].size, &search.radius) or search.radius < 0 or not to_unit(&a[i + 1], &search.unit):
            return False
        search.radius *= search.unit
        search.located = search.measured = True
        i += 2
    while i < count:
        if is_word(&a[i], b"WITHDIST", 8) and not stores:
            search.with_distance = True
        elif is_word(&a[i], b"WITHHASH", 8) and not stores:
            search.with_score = True
        elif is_word(&a[i], b"WITHCOORD", 9) and not stores:
            search.with_location = True
        elif is_word(&a[i], b"ANY", 3):
            search.any = True
        elif is_word(&a[i], b"ASC", 3) or is_word(&a[i], b"DESC", 4):
            search.ordered, search.descending = True, a[i].size == 4
        elif is_word(&a[i], b"STOREDIST", 9) and stores:
            search.stores_distance = True
        elif i + 1 == count:
            return False
        elif is_word(&a[i], b"COUNT", 5):
            if not to_int64(a[i + 1].ptr, a[i + 1].size, &search.count) or search.count <= 0:
                return False
            i += 1
        elif not searches:
            return False
        elif is_word(&a[i], b"FROMMEMBER", 10) and not search.located:
            if not locate(source, large, &a[i + 1], &search.center):
                return False
            search.located = True
            i += 1
        elif i + 2 == count or search.measured and not is_word(&a[i], b"FROMLONLAT", 10):
            return False
        elif is_word(&a[i], b"FROMLONLAT", 10) and not search.located:
            if not to_location(&a[i + 1], &search.center):
                return False
            search.located = True
            i += 2
        elif is_word(&a[i], b"BYRADIUS", 8):
            if not to_score(a[i + 1].ptr, a[i + 1].size, &search.radius) or not to_unit(&a[i + 2], &search.unit):
                return False
            search.radius *= search.unit
            search.measured = search.radius >= 0
            i += 2
        elif i + 3 < count and is_word(&a[i], b"BYBOX", 5):
            if (
                not to_score(a[i + 1].ptr, a[i + 1].size, &search.width)
                or not to_score(a[i + 2].ptr, a[i + 2].size, &search.height)
            ):
                return False
            if not to_unit(&a[i + 3], &search.unit):
                return False
            search.width *= search.unit
            search.height *= search.unit
            search.measured = search.width >= 0 and search.height >= 0
            search.boxed = True
            i += 3
        else:
            return False
        i += 1
    return search.located and search.measured and (search.count > 0 or not search.any)


cdef int64_t find_matches(Search* search, Source* source, LargeSortedSet large, OutputBuffer* found) except -2:
    """Collect the members in the area, in the requested order. Return their number, or -1 to fall back to Python."""
    cdef Cell[AREA_CELLS_COUNT] cells
    cdef int count = cells_around(search, cells), i, index = 0
    cdef int64_t size = 0
    cdef double lowest, beyond
    cdef ScorePosition spot
    cdef ScoreItem* scored
    cdef Location there
    cdef GeoMatch one
    for i in range(count):
        lowest = <double>(number_of(&cells[i]) << 2 * (GEOHASH_STEPS - cells[i].steps))
        beyond = <double>((number_of(&cells[i]) + 1) << 2 * (GEOHASH_STEPS - cells[i].steps))
        index = 0
        if large is not None:
            spot = seek_score(&large.ranks, lowest, b"", 0, False)
        while not (search.any and size == search.count):
            if large is None and index < source.count:
                one.member = source.members[index]
                index += 1
            elif large is not None and spot.offset < large.ranks.counts[spot.block]:
                scored = next_item(&large.ranks, &spot)
                one.member.score = scored.score
                if scored.score < beyond:
                    view_member(scored.row, &one.member.string)
            else:
                break
            if one.member.score >= beyond:
                break
            if one.member.score < lowest:
                continue
            if not location_of_score(one.member.score, &there):
                return -1
            one.distance = distance_within(search, there)
            if one.distance >= 0:
                one.rank, one.number = -one.distance if search.descending else one.distance, size
                add(found, <char*>&one, sizeof(GeoMatch))
                size += 1
    if size > 1 and (search.ordered or (search.count and not search.any)):
        qsort(found.ptr, size, sizeof(GeoMatch), by_distance)
    return min(size, search.count) if search.count else size


cdef int by_distance(const void* one, const void* other) noexcept nogil:
    cdef const GeoMatch* first = <const GeoMatch*>one
    cdef const GeoMatch* second = <const GeoMatch*>other
    return 1 if first.rank > second.rank or (first.rank == second.rank and first.number > second.number) else -1


cdef double distance_within(Search* search, Location location) noexcept nogil:
    """Return a location's distance from the center, or -1 if it is outside the area."""
    cdef Location one, other
    cdef double away
    if not search.boxed:
        away = distance(search.center, location)
        return away if away <= search.radius else -1
    one.longitude, one.latitude = 0, location.latitude
    other.longitude, other.latitude = 0, search.center.latitude
    if distance(one, other) > search.height / 2:
        return -1
    other.longitude, other.latitude = search.center.longitude, location.latitude
    if distance(location, other) > search.width / 2:
        return -1
    return distance(search.center, location)


cdef int steps_for(double radius, double latitude) noexcept nogil:
    """Return the geohash precision at which 9 cells cover a circle."""
    cdef int steps = -1
    if radius == 0:
        return GEOHASH_STEPS
    while radius < MERCATOR_MAX:
        radius *= 2
        steps += 1
    steps -= (fabs(latitude) > 66) + (fabs(latitude) > 80)
    return max(1, min(<int>GEOHASH_STEPS, steps))


cdef inline Cell neighbor(Cell* cell, int east, int north) noexcept nogil:
    """Return the cell at an offset to the east and north, wrapping around the map."""
    cdef int64_t mask = (1 << cell.steps) - 1
    cdef Cell other
    other.east, other.north, other.steps = (cell.east + east) & mask, (cell.north + north) & mask, cell.steps
    return other


cdef int cells_around(Search* search, Cell* found) noexcept nogil:
    """Find cells that cover the search area. Return their number."""
    cdef double high = search.height / 2 if search.boxed else search.radius
    cdef double wide = search.width / 2 if search.boxed else search.radius
    cdef double longitude = search.center.longitude, latitude = search.center.latitude
    cdef double up = high / EARTH_RADIUS_METERS / DEGREE
    # The latitude at which the area spans the most degrees.
    cdef double edge = latitude - up if latitude < 0 else latitude + up
    cdef double across = wide / EARTH_RADIUS_METERS / cos(edge * DEGREE) / DEGREE
    cdef double west = longitude - across, south = latitude - up, east = longitude + across, north = latitude + up
    cdef int steps = steps_for(sqrt(wide * wide + high * high) if search.boxed else search.radius, latitude)
    cdef Cell middle = cell_of(&search.center, steps, LATITUDE_MAX)
    cdef Cell[4] sides
    cdef Cell other
    cdef double[4][4] bounds
    cdef double[4] own
    cdef int[8] easts = [0, 0, 1, -1, 1, -1, 1, -1]
    cdef int[8] norths = [1, -1, 0, 0, 1, 1, -1, -1]
    cdef int i, count = 1
    if steps > 1:
        for i in range(4):
            sides[i] = neighbor(&middle, easts[i], norths[i])
            bounds_of(&sides[i], bounds[i])
        if bounds[0][3] < north or bounds[1][1] > south or bounds[2][2] < east or bounds[3][0] > west:
            steps -= 1
            middle = cell_of(&search.center, steps, LATITUDE_MAX)
    bounds_of(&middle, own)
    found[0] = middle
    for i in range(8):
        if steps >= 2 and (
            (norths[i] < 0 and own[1] < south)
            or (norths[i] > 0 and own[3] > north)
            or (easts[i] < 0 and own[0] < west)
            or (easts[i] > 0 and own[2] > east)
        ):
            continue
        other = neighbor(&middle, easts[i], norths[i])
        if other.east != found[count - 1].east or other.north != found[count - 1].north:
            found[count] = other
            count += 1
    return count
