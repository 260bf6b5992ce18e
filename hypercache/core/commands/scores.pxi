# The text form of scores.

cdef extern from "Python.h":
    # These are independent of the locale.
    char* PyOS_double_to_string(double value, char format, int precision, int flags, int* kind) except NULL
    double PyOS_string_to_double(const char* text, char** end, object overflow) except? -1.0

cdef extern from *:
    ctypedef unsigned long long UnsignedWide "unsigned __int128"

cdef enum:
    SCORE_MAX_BYTES = 40
    SCORE_DIGITS_COUNT = 17
    MANTISSA_BITS = 52

# Below this, an integer is formatted with all its digits.
cdef double INTEGRAL_SCORE_MAX = 1e17
cdef double[SCORE_DIGITS_COUNT + 1] TENS
cdef uint64_t[SCORE_DIGITS_COUNT + 3] INTEGER_TENS
for _place in range(SCORE_DIGITS_COUNT + 3):
    INTEGER_TENS[_place] = 10 * INTEGER_TENS[_place - 1] if _place else 1
for _place in range(SCORE_DIGITS_COUNT + 1):
    TENS[_place] = <double>INTEGER_TENS[_place]


cdef size_t format_fraction(double score, char* text) noexcept nogil:
    """Format a number from 0.001 on that is not an integer as ``%.17g`` does, in a tenth of the time. Return its length.

    The number is ``mantissa / 2 ** shift``, so its digits are ``mantissa * 10 ** decimals >> shift``, rounded half to even.
    """
    cdef uint64_t bits, digits
    cdef int decimals = SCORE_DIGITS_COUNT + 2, shift, size
    cdef UnsignedWide scaled, rest, half
    memcpy(&bits, &score, 8)
    shift = 1075 - <int>(bits >> MANTISSA_BITS)
    bits = bits & ((1ULL << MANTISSA_BITS) - 1) | 1ULL << MANTISSA_BITS
    while True:
        scaled = <UnsignedWide>bits * INTEGER_TENS[decimals]
        if scaled >> shift < INTEGER_TENS[SCORE_DIGITS_COUNT]:
            break
        decimals -= 1
    digits, half = <uint64_t>(scaled >> shift), <UnsignedWide>1 << (shift - 1)
    rest = scaled & (2 * half - 1)
    digits += rest > half or (rest == half and digits & 1 != 0)
    while decimals and digits % 10 == 0:
        digits, decimals = digits // 10, decimals - 1
    size = format_int64(<int64_t>(digits // INTEGER_TENS[decimals]), text)
    text[size] = c"."
    for shift in range(decimals, 0, -1):
        text[size + shift] = <char>(c"0" + digits % 10)
        digits //= 10
    return size + decimals + (decimals > 0)


cdef size_t format_score(double score, char* text) except 0:
    """Write a score as ``%.17g`` does, in at most `SCORE_MAX_BYTES`. Return its length."""
    cdef size_t size = score < 0
    cdef char* general
    if fabs(score) < INTEGRAL_SCORE_MAX:
        if <double><int64_t>score == score and (score != 0 or not signbit(score)):
            return format_int64(<int64_t>score, text)
        if fabs(score) >= 0.001:
            text[0] = c"-"
            return size + format_fraction(fabs(score), text + size)
    general = PyOS_double_to_string(score, c"g", SCORE_DIGITS_COUNT, 0, NULL)
    size = strlen(general)
    memcpy(text, general, size)
    PyMem_Free(general)
    return size


cdef int add_score(double score, OutputBuffer* out) except -1:
    """Add a score as a bulk string."""
    cdef char[SCORE_MAX_BYTES] text
    return add_bulk(out, text, format_score(score, text))


cdef int reply_score(Engine engine, double score, OutputBuffer* out) except -1:
    """Reply with a score: a bulk string in RESP2, a double in RESP3."""
    cdef char* text
    cdef size_t size
    if not engine.resp3:
        return add_score(score, out)
    text = reserve(out, SCORE_MAX_BYTES + 3)
    size = 1 + format_score(score, text + 1)
    text[0], text[size], text[size + 1] = c",", c"\r", c"\n"
    out.size += size + 2
    return 0


cdef inline bint is_short_exponent(const char* text, size_t size) noexcept nogil:
    """Return whether the text is an exponent of one or two digits, such as ``e-05``. With it, no short number overflows."""
    cdef size_t first = 2 if size > 1 and text[1] in (c"+", c"-") else 1
    return text[0] in (c"e", c"E") and first < size <= first + 2 and c"0" <= text[first] <= c"9" and c"0" <= text[size - 1] <= c"9"


cdef bint to_score(const char* text, size_t size, double* score) except -1:
    """Parse a short decimal number. Return False for any other form."""
    cdef char[SCORE_MAX_BYTES] whole
    cdef int64_t digits = 0
    cdef int behind = 0, count = 0
    cdef bint is_exact = True, pointed = False, negative = size > 0 and text[0] == c"-"
    cdef size_t pos
    if size >= SCORE_MAX_BYTES:
        return False
    for pos in range(1 if negative else 0, size):
        if text[pos] == c"." and not pointed:
            pointed = True
        elif c"0" <= text[pos] <= c"9":
            count += 1
            behind += pointed
            if count <= 18:
                digits = 10 * digits + (text[pos] - c"0")
        elif is_short_exponent(text + pos, size - pos):
            is_exact = False
            break
        else:
            return False
    if not count:
        return False
    if is_exact and digits <= 1LL << 53 and count <= 18 and behind < 16:
        # Both operands are exact, so the quotient is correctly rounded.
        score[0] = <double>digits / TENS[behind]
        if negative:
            score[0] = -score[0]
        return True
    memcpy(whole, text, size)
    whole[size] = 0
    score[0] = PyOS_string_to_double(whole, NULL, OverflowError)
    return True
