# Limits of the compiled engine, and parsers for command arguments.

# Commands that have no opcode but get special handling in the engine.
SPECIAL_COMMANDS = frozenset(
    ("time", "multi", "exec", "publish", "spublish", "eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro")
)

cdef enum:
    # Includes the commands that only Python implements.
    COMMANDS_MAX_COUNT = 512
    NAME_MAX_BYTES = 23
    NAME_BUCKETS_COUNT = 1024
    SCRATCH_BYTES = 1 << 20
    EVICTIONS_MAX_COUNT = 64
    EVICTIONS_MIN_COUNT = 2
    STORE_EVICTIONS_MAX_COUNT = 8
    RELEASED_COUNT = 64
    # In a full store, tombstones may use 1 / TOMBSTONES_SHARE of the memory (`hypercache.store.maintenance`).
    TOMBSTONES_SHARE = 4
    DELTA_VALUE_BYTES = 8192

# Each name length, encoded in bit 5 of each byte, which no upper-case letter has.
cdef uint64_t[NAME_MAX_BYTES + 1] SIZES
for _size in range(NAME_MAX_BYTES + 1):
    SIZES[_size] = sum(0x20 << 8 * bit for bit in range(5) if _size >> bit & 1)

cdef int64_t MAX_INT64 = 0x7FFFFFFFFFFFFFFF
cdef int64_t MAX_SECONDS = 1 << 50

cdef extern from *:
    """
    #include <math.h>
    #include <stdio.h>
    #include <stdlib.h>

    /* Formats a sum as Redis formats a long double. Returns its length, or 0 if the result might differ from Redis'. */
    static int hc_add_floats(const char *a, const char *b, char *text, size_t room) {
    #if defined(__x86_64__)
        char *end;
        long double sum = strtold(a, &end);
        if (*end || end == a) return 0;
        sum += strtold(b, &end);
        if (*end || end == b || !isfinite(sum) || sum > 1e17L || sum < -1e17L) return 0;
        int n = snprintf(text, room, "%.17Lf", sum);
        if (n <= 0 || (size_t)n >= room) return 0;
        while (text[n - 1] == '0') n--;
        if (text[n - 1] == '.') n--;
        if (n == 2 && text[0] == '-' && text[1] == '0') { text[0] = '0'; n = 1; }
        return n;
    #else
        /* long double has a different format on this architecture. */
        (void)a, (void)b, (void)text, (void)room;
        return 0;
    #endif
    }
    """
    int hc_add_floats(const char* a, const char* b, char* text, size_t room) nogil


cdef inline bint is_word(Argument* argument, const char* word, size_t size) noexcept nogil:
    """Compare an argument case-insensitively with an upper-case keyword."""
    cdef size_t i
    if argument.size != size:
        return False
    for i in range(size):
        if (argument.ptr[i] & 0xDF) != word[i]:
            return False
    return True


cdef bint to_int64(const char* text, size_t size, int64_t* number) noexcept nogil:
    """Parse a 64-bit integer in canonical form. Return False for any other input."""
    cdef uint64_t value = 0, limit = <uint64_t>MAX_INT64
    cdef bint negative = size > 1 and text[0] == c"-"
    cdef size_t pos = 1 if negative else 0
    if not 0 < size <= 20 or (text[pos] == c"0" and size > 1):
        return False
    while pos < size:
        if not c"0" <= text[pos] <= c"9" or value > limit // 10:
            return False
        value = value * 10 + <uint64_t>(text[pos] - c"0")
        pos += 1
    if value > limit + negative:
        return False
    number[0] = <int64_t>(0 - value) if negative else <int64_t>value
    return True


cdef enum:
    FLOAT_BUFFER_BYTES = 64


cdef size_t add_float_strings(Argument* one, Argument* other, char* sum) noexcept nogil:
    """Write the sum of two numbers as Redis formats it. Return its length, or 0 to fall back to Python."""
    cdef char[FLOAT_BUFFER_BYTES] first
    cdef char[FLOAT_BUFFER_BYTES] second
    if not is_float(one.ptr, one.size) or not is_float(other.ptr, other.size):
        return 0
    memcpy(first, one.ptr, one.size)
    memcpy(second, other.ptr, other.size)
    first[one.size] = second[other.size] = 0
    return hc_add_floats(first, second, sum, FLOAT_BUFFER_BYTES)


cdef bint is_float(const char* text, size_t size) noexcept nogil:
    """Return whether a string is a simple decimal number. It may end with an exponent like that of ``7.4e-05``."""
    cdef size_t pos
    if not 0 < size < 40:
        return False
    if size > 4 and text[size - 4] == c"e" and text[size - 3] == c"-" and text[size - 2] == c"0" and c"0" <= text[size - 1] <= c"9":
        size -= 4
    for pos in range(size):
        if not (c"0" <= text[pos] <= c"9" or text[pos] == c"." or (text[pos] == c"-" and not pos)):
            return False
    return True
