# The fast paths of `cjson.encode` and `cjson.decode`, about 10 times as fast as `hypercache/scripting/cjson.lua`.
#
# They return nothing for invalid or rare input. That file then starts again, and so produces every error message.

from libc.math cimport floor as c_floor, isfinite
from libc.stdlib cimport strtod

cdef enum:
    # These functions cannot be interrupted, so they leave longer texts to Lua.
    JSON_MAX_BYTES = 16 << 20
    # An object is in the buffer twice while its members are ordered.
    JSON_BUFFER_MAX_BYTES = 2 * JSON_MAX_BYTES
    # The `key_size` of a number.
    JSON_NUMBER_KEY = JSON_BUFFER_MAX_BYTES + 1
    # They recurse on the C stack.
    JSON_DEPTH_MAX = 128
    JSON_FIRST_BUFFER_BYTES = 4096
    # The factor by which buffers grow. Each step costs page faults, but room that stays unused does not.
    JSON_GROWTH = 4
    # Room for more members only doubles, because all of it counts towards the memory limit.
    JSON_MANY_MEMBERS_COUNT = 1 << 16
    # The members of a larger object are ordered in Lua's memory instead of the C stack.
    JSON_STACK_MEMBERS_COUNT = 64
    # The members of an object or array that are read before its table is created, to give it the right size.
    JSON_AHEAD_COUNT = 32
    # The longest escape, and a byte for what follows it.
    JSON_ESCAPE_BYTES = 7
    # Integers of this many digits are exact.
    JSON_EXACT_DIGITS = 15
    # Positions on the Lua stack: the arguments that both functions take, and the userdata of a buffer that has grown.
    JSON_INPUT_AT = 1
    JSON_NULL_AT = 2
    JSON_DEPTH_AT = 3
    JSON_PRECISION_AT = 4
    JSON_RATIO_AT = 5
    JSON_SAFE_AT = 6
    JSON_BUFFER_AT = 7

cdef struct JsonCodec:
    lua_State* lua
    # The encoded text, or the string that is being unescaped.
    char* buffer
    size_t size, capacity
    # The next byte to decode. Lua ends every string with a NUL.
    const char* at
    int depth_left
    # The settings of `encode`, and the magnitude below which an integer has all its digits at that precision.
    int precision
    double sparse_ratio, sparse_safe, integers_below

# An encoded member of an object. It points to nothing of Lua's, which the collector could free if the table is weak.
cdef struct JsonMember:
    # The key in the buffer, unescaped or as a double. It is an offset for as long as the buffer may move.
    const char* key
    uint32_t key_size, hashed
    # Its text in the buffer, with the comma after it.
    uint32_t at, size


cdef void begin_json(JsonCodec* codec, lua_State* state, char* buffer) noexcept nogil:
    lua.settop(state, JSON_BUFFER_AT)
    codec.lua, codec.buffer, codec.size, codec.capacity = state, buffer, 0, JSON_FIRST_BUFFER_BYTES
    codec.depth_left = <int>min(lua.tonumber(state, JSON_DEPTH_AT), <double>JSON_DEPTH_MAX)


cdef bint grow_json(JsonCodec* codec, size_t more) noexcept nogil:
    cdef char* larger
    if codec.size + more > JSON_BUFFER_MAX_BYTES:
        return False
    codec.capacity = min(JSON_GROWTH * (codec.size + more), <size_t>JSON_BUFFER_MAX_BYTES)
    larger = <char*>lua.newuserdata(codec.lua, codec.capacity)
    memcpy(larger, codec.buffer, codec.size)
    lua.replace(codec.lua, JSON_BUFFER_AT)
    codec.buffer = larger
    return True


cdef inline bint reserve_json(JsonCodec* codec, size_t more) noexcept nogil:
    return codec.size + more <= codec.capacity or grow_json(codec, more)


cdef inline bint put_json(JsonCodec* codec, const char* text, size_t size) noexcept nogil:
    if not reserve_json(codec, size):
        return False
    memcpy(codec.buffer + codec.size, text, size)
    codec.size += size
    return True


# Encoding

cdef int encode_json(lua_State* state) noexcept nogil:
    """``encode_json(value, null, max depth, precision, sparse ratio, sparse safe)``: return the text, or nothing."""
    cdef char[JSON_FIRST_BUFFER_BYTES] buffer
    cdef JsonCodec codec
    begin_json(&codec, state, buffer)
    codec.precision = <int>lua.tonumber(state, JSON_PRECISION_AT)
    codec.integers_below = 1e14 if codec.precision == 14 else 0
    codec.sparse_ratio, codec.sparse_safe = lua.tonumber(state, JSON_RATIO_AT), lua.tonumber(state, JSON_SAFE_AT)
    lua.pushvalue(state, JSON_INPUT_AT)
    if not write_json(&codec):
        return 0
    lua.pushlstring(state, codec.buffer, codec.size)
    return 1


cdef bint write_json(JsonCodec* codec) noexcept nogil:
    """Encode the value on top of the stack, and pop it."""
    cdef lua_State* state = codec.lua
    cdef int kind = lua.type(state, -1)
    cdef const char* text
    cdef size_t size
    cdef bint done
    if kind == IS_STRING:
        text = lua.tolstring(state, -1, &size)
        done = write_json_string(codec, text, size)
    elif kind == IS_NUMBER:
        done = write_json_number(codec, lua.tonumber(state, -1))
    elif kind == IS_TABLE:
        codec.depth_left -= 1
        done = codec.depth_left >= 0 and lua.checkstack(state, 6) and write_json_table(codec, lua.gettop(state))
        codec.depth_left += 1
    elif kind == IS_BOOLEAN:
        done = put_json(codec, b"true", 4) if lua.toboolean(state, -1) else put_json(codec, b"false", 5)
    else:
        done = (kind == IS_NIL or lua.rawequal(state, -1, JSON_NULL_AT)) and put_json(codec, b"null", 4)
    lua.settop(state, -2)
    return done


cdef bint write_json_string(JsonCodec* codec, const char* text, size_t size) noexcept nogil:
    cdef const char* end = text + size
    cdef const char* letters = b"btn fr"
    cdef char* out
    cdef uint8_t byte
    if not reserve_json(codec, size + 2):
        return False
    out = codec.buffer + codec.size
    out[0] = c'"'
    out += 1
    while text != end:
        byte = <uint8_t>text[0]
        text += 1
        if byte > c"/" and byte != c"\\" and byte != 127 or 32 <= byte < c"/" and byte != c'"':
            out[0] = <char>byte
            out += 1
            continue
        codec.size = out - codec.buffer
        if not reserve_json(codec, end - text + JSON_ESCAPE_BYTES):
            return False
        out = codec.buffer + codec.size
        if 32 <= byte < 127 or 8 <= byte <= 13 and byte != 11:
            out[0], out[1] = c"\\", <char>byte if byte >= 32 else letters[byte - 8]
            out += 2
        else:
            out += snprintf(out, JSON_ESCAPE_BYTES, b"\\u%04x", <int>byte)
    out[0] = c'"'
    codec.size = out + 1 - codec.buffer
    return True


cdef bint write_json_number(JsonCodec* codec, double number) noexcept nogil:
    cdef char[NUMBER_BUFFER_BYTES] digits
    if fabs(number) < codec.integers_below and number == <double><int64_t>number and (number != 0 or not signbit(number)):
        return put_json(codec, digits, format_int64(<int64_t>number, digits))
    return isfinite(number) and put_json(codec, digits, snprintf(digits, sizeof(digits), b"%.*g", codec.precision, number))


cdef bint write_json_table(JsonCodec* codec, int table) noexcept nogil:
    cdef lua_State* state = codec.lua
    cdef double key, longest = 0
    cdef int count = 0, index
    lua.pushnil(state)
    while lua.next(state, table):
        lua.settop(state, -2)
        key = lua.tonumber(state, -1) if lua.type(state, -1) == IS_NUMBER else 0
        if key < 1 or c_floor(key) != key:
            lua.settop(state, table)
            return write_json_object(codec, table)
        count, longest = count + 1, max(longest, key)
    if not count:
        return put_json(codec, b"{}", 2)
    if longest > JSON_MAX_BYTES or (
        codec.sparse_ratio > 0 and longest > count * codec.sparse_ratio and longest > codec.sparse_safe
    ):
        return False
    for index in range(<int>longest):
        lua.rawgeti(state, table, index + 1)
        if not (put_json(codec, b",", 1) if index else put_json(codec, b"[", 1)) or not write_json(codec):
            return False
    return put_json(codec, b"]", 1)


cdef bint write_json_object(JsonCodec* codec, int table) noexcept nogil:
    """Encode the members in the order of ``next``, and then reorder their texts. A second visit would miss the CPU cache."""
    cdef lua_State* state = codec.lua
    cdef JsonMember[JSON_STACK_MEMBERS_COUNT] few_members
    cdef JsonMember* few_places[3 * JSON_STACK_MEMBERS_COUNT]
    cdef JsonMember* members = few_members
    cdef JsonMember** places = few_places
    cdef void* larger
    cdef int count = 0, capacity = JSON_STACK_MEMBERS_COUNT
    cdef size_t start = codec.size + 1
    if not put_json(codec, b"{", 1):
        return False
    # The place for the userdata of `members`, and the first key.
    lua.settop(state, table + 2)
    while lua.next(state, table):
        if count == capacity:
            capacity *= JSON_GROWTH if capacity < JSON_MANY_MEMBERS_COUNT else 2
            larger = lua.newuserdata(state, capacity * (sizeof(JsonMember) + 3 * sizeof(JsonMember*)))
            members = <JsonMember*>memcpy(larger, members, count * sizeof(JsonMember))
            places = <JsonMember**>(members + capacity)
            lua.replace(state, table + 1)
        if not write_json_member(codec, &members[count]):
            return False
        count += 1
    if not count or not reorder_json(codec, start, members, count, places):
        return False
    codec.buffer[codec.size - 1] = c"}"
    lua.settop(state, table)
    return True


cdef inline bint write_json_member(JsonCodec* codec, JsonMember* member) noexcept nogil:
    """Encode the key and the value on top of the stack, and pop the value."""
    cdef int kind = lua.type(codec.lua, -2)
    cdef double number
    cdef const char* key = <const char*>&number
    cdef size_t size = sizeof(number)
    cdef bint done = False, is_verbatim = False
    member.at = <uint32_t>codec.size
    if kind == IS_STRING:
        key = lua.tolstring(codec.lua, -2, &size)
        member.key_size, member.hashed = <uint32_t>size, lua51_hash(key, size)
        done = write_json_string(codec, key, size)
        is_verbatim = codec.size == member.at + size + 2
    elif kind == IS_NUMBER:
        number, member.key_size = lua.tonumber(codec.lua, -2), JSON_NUMBER_KEY
        done = put_json(codec, b'"', 1) and write_json_number(codec, number) and put_json(codec, b'"', 1)
    if not (done and put_json(codec, b":", 1) and write_json(codec) and put_json(codec, b",", 1)):
        return False
    member.size = <uint32_t>codec.size - member.at
    member.key = <const char*>(<size_t>member.at + 1 if is_verbatim else codec.size)
    return is_verbatim or put_json(codec, key, size)


cdef bint reorder_json(JsonCodec* codec, size_t start, JsonMember* members, int count, JsonMember** places) noexcept nogil:
    """Replace the buffer from ``start`` on with the texts of the members in their order."""
    cdef size_t size = 0
    cdef int index
    cdef char* ordered
    if count == 1:
        codec.size = start + members.size
        return True
    if not reserve_json(codec, codec.size - start):
        return False
    ordered = codec.buffer + codec.size
    for index in range(count):
        members[index].key = codec.buffer + <size_t>members[index].key
    for index in range(order_json_members(members, count, places)):
        if places[index] != NULL:
            memcpy(ordered + size, codec.buffer + places[index].at, places[index].size)
            size += places[index].size
    memcpy(codec.buffer + start, ordered, size)
    codec.size = start + size
    return True


cdef int order_json_members(JsonMember* members, int count, JsonMember** places) noexcept nogil:
    """Point ``places`` to the members in the order of ``order.lua``, with NULL in the gaps. Return the number of places.

    ``places`` has room for 3 per member.
    """
    cdef int numbers = 0, displaced_count = 0, size = 1, index, last
    cdef JsonMember** displaced = places + 2 * count
    cdef JsonMember** buckets
    cdef JsonMember** bucket
    cdef JsonMember* member
    for index in range(count):
        if members[index].key_size == JSON_NUMBER_KEY:
            places[numbers] = &members[index]
            numbers += 1
    qsort(places, numbers, sizeof(JsonMember*), compare_json_keys)
    while size < count - numbers:
        size *= 2
    buckets, last = places + numbers, size - 1
    memset(buckets, 0, size * sizeof(JsonMember*))
    # The smallest key keeps a bucket. Only the others need sorting.
    for index in range(count):
        member = &members[index]
        if member.key_size != JSON_NUMBER_KEY:
            bucket = buckets + (member.hashed & (size - 1))
            if bucket[0] == NULL or compare_json_keys(&member, bucket) < 0:
                bucket[0], member = member, bucket[0]
            if member != NULL:
                displaced[displaced_count] = member
                displaced_count += 1
    qsort(displaced, displaced_count, sizeof(JsonMember*), compare_json_keys)
    for index in range(displaced_count):
        while buckets[last] != NULL:
            last -= 1
        buckets[last] = displaced[index]
    return numbers + size


cdef int compare_json_keys(const void* first, const void* second) noexcept nogil:
    """Compare two different keys of the same type, given the places of their members."""
    cdef JsonMember* one = (<JsonMember**>first)[0]
    cdef JsonMember* other = (<JsonMember**>second)[0]
    cdef int order
    cdef double[2] numbers
    if one.key_size == JSON_NUMBER_KEY:
        memcpy(&numbers[0], one.key, sizeof(double))
        memcpy(&numbers[1], other.key, sizeof(double))
        return -1 if numbers[0] < numbers[1] else 1
    order = memcmp(one.key, other.key, min(one.key_size, other.key_size))
    return order if order else -1 if one.key_size < other.key_size else 1


cdef uint32_t lua51_hash(const char* text, size_t size) noexcept nogil:
    cdef uint32_t hashed = <uint32_t>size
    cdef size_t step = (size >> 5) + 1
    while size >= step:
        hashed ^= (hashed << 5) + (hashed >> 2) + <uint8_t>text[size - 1]
        size -= step
    return hashed


# Decoding

cdef int decode_json(lua_State* state) noexcept nogil:
    """``decode_json(text, null, max depth)``: return the value, or nothing."""
    cdef char[JSON_FIRST_BUFFER_BYTES] buffer
    cdef JsonCodec codec
    cdef size_t size
    cdef const char* text = lua.tolstring(state, JSON_INPUT_AT, &size)
    begin_json(&codec, state, buffer)
    codec.at = text
    return size <= JSON_MAX_BYTES and read_json(&codec) and not next_json_byte(&codec) and codec.at == text + size


cdef inline char next_json_byte(JsonCodec* codec) noexcept nogil:
    """Skip white space, and return the byte after it without consuming it."""
    while codec.at[0] == c" " or codec.at[0] == c"\n" or codec.at[0] == c"\t" or codec.at[0] == c"\r":
        codec.at += 1
    return codec.at[0]


cdef inline bint take_json(JsonCodec* codec, const char* word) noexcept nogil:
    """Consume a word if it is next."""
    cdef int index = 0
    next_json_byte(codec)
    while word[index]:
        if codec.at[index] != word[index]:
            return False
        index += 1
    codec.at += index
    return True


cdef bint read_json(JsonCodec* codec) noexcept nogil:
    """Decode a value and push it."""
    cdef char first = next_json_byte(codec)
    cdef bint done
    if first == c'"':
        return read_json_string(codec)
    if first == c"{" or first == c"[":
        codec.at += 1
        codec.depth_left -= 1
        done = codec.depth_left >= 0 and read_json_table(codec, first == c"{")
        codec.depth_left += 1
        return done
    if first == c"-" or c"0" <= first <= c"9":
        return read_json_number(codec)
    if take_json(codec, b"null"):
        lua.pushvalue(codec.lua, JSON_NULL_AT)
    elif take_json(codec, b"true") or take_json(codec, b"false"):
        lua.pushboolean(codec.lua, first == c"t")
    else:
        return False
    return True


cdef bint read_json_table(JsonCodec* codec, bint is_object) noexcept nogil:
    cdef lua_State* state = codec.lua
    cdef const char* end = b"]"
    cdef int table = lua.gettop(state) + 1, count = 0, index
    cdef bint has_more
    if is_object:
        end = b"}"
    if not lua.checkstack(state, 2 * JSON_AHEAD_COUNT + 4):
        return False
    if take_json(codec, end):
        lua.createtable(state, 0, 0)
        return True
    lua.pushnil(state)
    has_more = True
    while has_more and count < JSON_AHEAD_COUNT:
        if not read_json_member(codec, is_object):
            return False
        count += 1
        has_more = take_json(codec, b",")
    lua.createtable(state, 0 if is_object else count, count if is_object else 0)
    lua.replace(state, table)
    if is_object:
        # In the order of the text, because the last of two equal keys wins.
        for index in range(count):
            lua.pushvalue(state, table + 2 * index + 1)
            lua.pushvalue(state, table + 2 * index + 2)
            lua.rawset(state, table)
        lua.settop(state, table)
    else:
        for index in range(count, 0, -1):
            lua.rawseti(state, table, index)
    while has_more:
        if not read_json_member(codec, is_object):
            return False
        count += 1
        if is_object:
            lua.rawset(state, table)
        else:
            lua.rawseti(state, table, count)
        has_more = take_json(codec, b",")
    return take_json(codec, end)


cdef inline bint read_json_member(JsonCodec* codec, bint has_key) noexcept nogil:
    if has_key and not (next_json_byte(codec) == c'"' and read_json_string(codec) and take_json(codec, b":")):
        return False
    return read_json(codec)


cdef bint read_json_number(JsonCodec* codec) noexcept nogil:
    cdef bint is_negative = codec.at[0] == c"-"
    cdef const char* digits = codec.at + is_negative
    cdef const char* end = digits
    cdef char* parsed_end
    cdef uint64_t whole = 0
    while c"0" <= end[0] <= c"9":
        whole = whole * 10 + (end[0] - c"0")
        end += 1
    if end == digits or (digits[0] == c"0" and end - digits > 1):
        return False
    if end - digits <= JSON_EXACT_DIGITS and end[0] != c"." and end[0] != c"e" and end[0] != c"E":
        lua.pushnumber(codec.lua, -<double>whole if is_negative else <double>whole)
        codec.at = end
    else:
        lua.pushnumber(codec.lua, strtod(codec.at, &parsed_end))
        codec.at = parsed_end
    return True


cdef bint read_json_string(JsonCodec* codec) noexcept nogil:
    cdef const char* start
    cdef const char* end
    codec.at += 1
    codec.size = 0
    while True:
        start = end = codec.at
        while end[0] != c'"' and end[0] != c"\\":
            if not end[0]:
                return False
            end += 1
        codec.at = end + 1
        if end[0] == c'"':
            break
        if not put_json(codec, start, end - start) or not read_json_escape(codec):
            return False
    if not codec.size:
        lua.pushlstring(codec.lua, start, end - start)
    elif put_json(codec, start, end - start):
        lua.pushlstring(codec.lua, codec.buffer, codec.size)
    else:
        return False
    return True


cdef bint read_json_escape(JsonCodec* codec) noexcept nogil:
    """Consume what follows a backslash, and add its character to the buffer."""
    cdef const char* letters = b'btnfr"\\/'
    cdef const char* characters = b'\b\t\n\f\r"\\/'
    cdef const char* found = <const char*>memchr(letters, codec.at[0], 8)
    cdef char[4] encoded
    cdef int code, low, size, index
    if found != NULL:
        codec.at += 1
        return put_json(codec, characters + (found - letters), 1)
    code = read_json_code_unit(codec)
    if code < 0 or 0xDC00 <= code < 0xE000:
        return False
    if 0xD800 <= code < 0xDC00:
        if codec.at[0] != c"\\":
            return False
        codec.at += 1
        low = read_json_code_unit(codec)
        if not 0xDC00 <= low < 0xE000:
            return False
        code = 0x10000 + ((code - 0xD800) << 10) + low - 0xDC00
    size = 1 + (code >= 0x80) + (code >= 0x800) + (code >= 0x10000)
    for index in range(size - 1, 0, -1):
        encoded[index] = <char>(0x80 | (code & 0x3F))
        code >>= 6
    encoded[0] = <char>(code if size == 1 else code | (0xFF00 >> size))
    return put_json(codec, encoded, size)


cdef int read_json_code_unit(JsonCodec* codec) noexcept nogil:
    """Consume ``uXXXX`` and return its number, or -1."""
    cdef int code = 0, index
    cdef char digit
    if codec.at[0] != c"u":
        return -1
    for index in range(1, 5):
        digit = codec.at[index]
        if c"0" <= digit <= c"9":
            code = code * 16 + digit - c"0"
        elif c"a" <= (digit | 32) <= c"f":
            code = code * 16 + (digit | 32) - c"a" + 10
        else:
            return -1
    codec.at += 5
    return code
