# The text form of doubles, as Redis 7.2 and later and Valkey print them.
#
# The digits are those of Grisu2 (Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with Integers"). They always
# convert back to the same double. For a few doubles they are not the shortest, so ``repr`` would differ.

cdef extern from *:
    ctypedef unsigned long long UnsignedWide "unsigned __int128"

cdef enum:
    DOUBLE_MAX_BYTES = 32
    FRACTION_BITS = 52
    EXPONENT_BIAS = 1075
    # Grisu2 scales a number by one of the powers 10 ** -348, 10 ** -340, … 10 ** 340.
    LOWEST_POWER = -348
    POWER_STEP = 8
    POWERS_COUNT = 87
    SCALED_EXPONENT_MIN = -60

# Up to this, an integer is printed with all its digits.
cdef double PLAIN_INTEGER_MAX = 4611686018427387904.0

# Each power is about ``mantissa * 2 ** exponent``, and the highest bit of the mantissa is set.
cdef uint64_t[POWERS_COUNT] POWER_MANTISSAS
cdef int[POWERS_COUNT] POWER_EXPONENTS


cdef int compute_powers() except -1:
    cdef object ten = 10, one = 1, scaled
    cdef int index, power
    for index in range(POWERS_COUNT):
        power = LOWEST_POWER + index * POWER_STEP
        scaled = (pow(ten, max(power, 0)) << 2048) // pow(ten, max(-power, 0))
        excess = scaled.bit_length() - 64
        POWER_MANTISSAS[index] = (scaled + (one << (excess - 1))) >> excess
        POWER_EXPONENTS[index] = excess - 2048
    return 0


compute_powers()


cdef inline uint64_t scaled_by(uint64_t mantissa, int index) noexcept nogil:
    """Return the upper half of the product with a power's mantissa, rounded."""
    return <uint64_t>((<UnsignedWide>mantissa * POWER_MANTISSAS[index] + (1ULL << 63)) >> 64)


cdef uint64_t decimal_digits(double number, int* power) noexcept nogil:
    """Return the digits of a positive, finite number, which is ``digits * 10 ** power``."""
    cdef uint64_t bits, mantissa, upper, width, distance, rest, step, digits
    cdef int exponent, shift, index, point
    cdef bint is_power_of_two
    memcpy(&bits, &number, 8)
    mantissa, exponent = bits & ((1ULL << FRACTION_BITS) - 1), <int>(bits >> FRACTION_BITS)
    is_power_of_two = not mantissa
    if exponent:
        mantissa |= 1ULL << FRACTION_BITS
    # Everything between the midpoints to the two neighboring doubles converts to this one. Below a power of two, the gap is half.
    shift = 11
    while not mantissa << shift >> 63:
        shift += 1
    mantissa, exponent = mantissa << shift, max(exponent, 1) - EXPONENT_BIAS - shift
    step = 1ULL << (shift - 1)
    # A step adds 26 or 27 to the binary exponent, so this estimate is never too high.
    index = max(0, (SCALED_EXPONENT_MIN - 64 - exponent - POWER_EXPONENTS[0]) // 27)
    while exponent + POWER_EXPONENTS[index] + 64 < SCALED_EXPONENT_MIN:
        index += 1
    point = -(exponent + POWER_EXPONENTS[index] + 64)
    power[0] = -(LOWEST_POWER + index * POWER_STEP)
    # The interval shrinks by the error of the products.
    upper = scaled_by(mantissa + step, index) - 1
    width = upper - scaled_by(mantissa - (step >> is_power_of_two), index) - 1
    distance = upper - scaled_by(mantissa, index)

    # Take the fewest digits of the upper end that stay within the interval. ``step`` is the value of the last one.
    step = 1ULL << point
    digits, rest = upper >> point, upper & (step - 1)
    if rest <= width:
        while digits >= 10 and rest + digits % 10 * step <= width:
            rest += digits % 10 * step
            digits, step = digits // 10, step * 10
            power[0] += 1
    else:
        while rest >= width:
            rest, width, distance = rest * 10, width * 10, distance * 10
            digits, rest = digits * 10 + (rest >> point), rest & (step - 1)
            power[0] -= 1
    # Lower the last digit while that comes closer to the number.
    while rest < distance and width - rest >= step and (rest + step < distance or distance - rest > rest + step - distance):
        digits, rest = digits - 1, rest + step
    return digits


cdef size_t write_positive(double number, char* text) noexcept nogil:
    cdef char[DOUBLE_MAX_BYTES] digits
    cdef int power, count = format_int64(<int64_t>decimal_digits(number, &power), digits)
    cdef int whole = count + power, size  # the number of digits before the point
    if 0 <= power <= 7:
        memcpy(text, digits, count)
        memset(text + count, c"0", power)
        return whole
    if power < 0 and (power > -7 or -3 <= whole - 1 <= 3):
        if whole <= 0:
            memcpy(text, b"0.", 2)
            memset(text + 2, c"0", -whole)
            memcpy(text + 2 - whole, digits, count)
            return 2 - power
        memcpy(text, digits, whole)
        text[whole] = c"."
        memcpy(text + whole + 1, digits + whole, -power)
        return count + 1
    text[0], text[1] = digits[0], c"."
    memcpy(text + 2, digits + 1, count - 1)
    size = count + (count > 1)
    memcpy(text + size, b"e+", 2)
    size += 2 if whole > 0 else 1
    return size + format_int64(whole - 1, text + size)


cdef size_t write_double(double number, char* text) noexcept nogil:
    """Write a number in at most `DOUBLE_MAX_BYTES`, and return its length. -0 becomes 0, as in a small sorted set of Redis."""
    cdef size_t size = number < 0
    if fabs(number) <= PLAIN_INTEGER_MAX and <double><int64_t>number == number:
        return format_int64(<int64_t>number, text)
    text[0] = c"-"
    if fabs(number) < INFINITY:
        return size + write_positive(fabs(number), text + size)
    if number == number:
        memcpy(text + size, b"inf", 3)
    else:
        memcpy(text, b"nan", 3)
    return size + 3


def format_double(double number):
    """Return a number as Redis prints it in a reply, or passes it from a script to a command."""
    cdef char[DOUBLE_MAX_BYTES] text
    return PyBytes_FromStringAndSize(text, write_double(number, text))
