# Bit operations on large strings. They release the GIL, so running them in a thread does not block the reactor.

cdef extern from *:
    """
    static inline uint64_t hc_word(const uint8_t *at)
    {
        uint64_t word;
        memcpy(&word, at, 8);
        return word;
    }

    /* Sums per-byte counts for as long as they cannot overflow. Compilers vectorize this. */
    static int64_t hc_ones(const uint8_t *at, size_t size)
    {
        int64_t total = 0;
        size_t end = size / 8 * 8, next;
        size_t done = 0;
        while (done < end) {
            uint64_t sum = 0;
            next = done + 31 * 8 < end ? done + 31 * 8 : end;
            for (; done < next; done += 8) {
                uint64_t word = hc_word(at + done);
                word -= word >> 1 & 0x5555555555555555ULL;
                word = (word & 0x3333333333333333ULL) + (word >> 2 & 0x3333333333333333ULL);
                sum += (word + (word >> 4)) & 0x0F0F0F0F0F0F0F0FULL;
            }
            sum = (sum & 0x00FF00FF00FF00FFULL) + (sum >> 8 & 0x00FF00FF00FF00FFULL);
            total += sum * 0x0001000100010001ULL >> 48;
        }
        for (; done < size; done++)
            total += __builtin_popcount(at[done]);
        return total;
    }

    static void hc_combine(int operation, uint8_t *to, const uint8_t *with, size_t size)
    {
        size_t at;
        switch (operation) {
        case 0: for (at = 0; at < size; at++) to[at] &= with[at]; break;
        case 1: for (at = 0; at < size; at++) to[at] |= with[at]; break;
        case 2: for (at = 0; at < size; at++) to[at] ^= with[at]; break;
        default: for (at = 0; at < size; at++) to[at] = ~with[at];
        }
    }

    static size_t hc_skip(const uint8_t *at, size_t size, uint8_t dull)
    {
        uint64_t word = dull * 0x0101010101010101ULL;
        size_t done = 0;
        while (done + 8 <= size && hc_word(at + done) == word)
            done += 8;
        while (done < size && at[done] == dull)
            done++;
        return done;
    }
    """
    int64_t hc_ones(const uint8_t* at, size_t size) noexcept nogil
    void hc_combine(int operation, uint8_t* to, const uint8_t* other, size_t size) noexcept nogil
    size_t hc_skip(const uint8_t* at, size_t size, uint8_t dull) noexcept nogil


def count_ones(bytes text not None, size_t first, size_t end):
    """Return the number of set bits in the bytes from `first` up to `end`."""
    cdef const uint8_t* ptr = <const uint8_t*>PyBytes_AS_STRING(text)
    cdef int64_t count
    end = min(end, <size_t>PyBytes_GET_SIZE(text))
    with nogil:
        count = hc_ones(ptr + first, end - first) if first < end else 0
    return count


def first_mismatch(bytes text not None, size_t first, size_t end, uint8_t dull):
    """Return the offset of the first byte from `first` on that differs from the given one, or ``end``."""
    cdef const uint8_t* ptr = <const uint8_t*>PyBytes_AS_STRING(text)
    cdef size_t count
    end = min(end, <size_t>PyBytes_GET_SIZE(text))
    with nogil:
        count = hc_skip(ptr + first, end - first, dull) if first < end else 0
    return first + count


def combined(bytes operation not None, list texts not None):
    """Return the AND, OR, XOR or NOT of strings. Shorter strings are padded with zeros."""
    cdef int code = [b"AND", b"OR", b"XOR", b"NOT"].index(operation)
    cdef size_t length = max(map(len, texts)), size
    cdef bytes result = PyBytes_FromStringAndSize(NULL, length)
    cdef uint8_t* to = <uint8_t*>PyBytes_AS_STRING(result)
    cdef const uint8_t* other
    cdef bint begun = False
    for text in texts:
        other = <const uint8_t*>PyBytes_AS_STRING(text)
        size = PyBytes_GET_SIZE(text)
        with nogil:
            if begun or code == 3:
                hc_combine(code, to, other, size)
                if code == 0:
                    memset(to + size, 0, length - size)
            else:
                memcpy(to, other, size)
                memset(to + size, 0, length - size)
        begun = True
    return result
