# The text form of scores.

cdef extern from "Python.h":
    # These are independent of the locale.
    char* PyOS_double_to_string(double value, char format, int precision, int flags, int* kind) except NULL
    double PyOS_string_to_double(const char* text, char** end, object overflow) except? -1.0

cdef enum:
    SCORE_MAX_BYTES = 40
    TENS_COUNT = 16

cdef double[TENS_COUNT] TENS
for _place in range(TENS_COUNT):
    TENS[_place] = 10 * TENS[_place - 1] if _place else 1


cdef int add_score(double score, OutputBuffer* out) except -1:
    """Add a score as a bulk string."""
    cdef char[SCORE_MAX_BYTES] text
    return add_bulk(out, text, write_double(score, text))


cdef int reply_score(Engine engine, double score, OutputBuffer* out) except -1:
    """Reply with a score: a bulk string in RESP2, a double in RESP3."""
    cdef char* text
    cdef size_t size
    if not engine.resp3:
        return add_score(score, out)
    text = reserve(out, SCORE_MAX_BYTES + 3)
    size = 1 + write_double(score, text + 1)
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
    if is_exact and digits <= 1LL << 53 and count <= 18 and behind < TENS_COUNT:
        # Both operands are exact, so the quotient is correctly rounded.
        score[0] = <double>digits / TENS[behind]
        if negative:
            score[0] = -score[0]
        return True
    memcpy(whole, text, size)
    whole[size] = 0
    score[0] = PyOS_string_to_double(whole, NULL, OverflowError)
    return True
