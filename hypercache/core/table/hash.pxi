# Hash functions: CRC16 for slots, a seeded hash for buckets, xxh64 for digests and CRC-64 for DUMP payloads.

cdef extern from *:
    """
    #include <stdint.h>
    #include <string.h>

    /* GCC finds that a function that only prefetches has no effect, and removes its calls. The empty statement counts as one. */
    static inline void hc_prefetch(const void *at) {
        __builtin_prefetch(at);
        __asm__ volatile("" : : "r"(at));
    }

    /* CRC16 (XMODEM), slicing-by-8: table k is the contribution of a byte that is followed by k more bytes. */
    static uint16_t hc_crc[8][256];

    static void hc_crc_make(void) {
        for (int n = 0; n < 256; n++) {
            uint16_t crc = (uint16_t)(n << 8);
            for (int bit = 0; bit < 8; bit++) crc = (uint16_t)(crc & 0x8000 ? crc << 1 ^ 0x1021 : crc << 1);
            hc_crc[0][n] = crc;
        }
        for (int k = 1; k < 8; k++)
            for (int n = 0; n < 256; n++) {
                uint16_t crc = hc_crc[k - 1][n];
                hc_crc[k][n] = (uint16_t)(crc << 8 ^ hc_crc[0][crc >> 8]);
            }
    }

    static inline uint32_t hc_crc16(const uint8_t *p, size_t n) {
        uint32_t crc = 0;
        for (; n >= 8; p += 8, n -= 8)
            crc = hc_crc[7][p[0] ^ crc >> 8] ^ hc_crc[6][p[1] ^ (crc & 255)] ^ hc_crc[5][p[2]] ^ hc_crc[4][p[3]]
                ^ hc_crc[3][p[4]] ^ hc_crc[2][p[5]] ^ hc_crc[1][p[6]] ^ hc_crc[0][p[7]];
        for (; n; p++, n--) crc = (crc << 8 & 0xFFFF) ^ hc_crc[0][p[0] ^ crc >> 8];
        return crc;
    }

    static inline uint64_t hc_read64(const uint8_t *p) { uint64_t v; memcpy(&v, p, 8); return v; }
    static inline uint64_t hc_read32(const uint8_t *p) { uint32_t v; memcpy(&v, p, 4); return v; }

    /* Multiply and fold, as in wyhash. Secret seeds keep clients from choosing keys that collide. */
    static inline uint64_t hc_fold(uint64_t a, uint64_t b) {
        __uint128_t product = (__uint128_t)a * b;
        return (uint64_t)product ^ (uint64_t)(product >> 64);
    }

    static inline uint64_t hc_hash(const uint8_t *p, size_t n, const uint64_t *seeds) {
        uint64_t state = seeds[0] ^ n, a = 0, b = 0;
        const uint8_t *end = p + n;
        if (n > 16) {
            for (; end - p > 16; p += 16) state = hc_fold(hc_read64(p) ^ seeds[1], hc_read64(p + 8) ^ state);
            a = hc_read64(end - 16);
            b = hc_read64(end - 8);
        } else if (n >= 8) {
            a = hc_read64(p);
            b = hc_read64(end - 8);
        } else if (n >= 4) {
            a = hc_read32(p);
            b = hc_read32(end - 4);
        } else if (n) {
            a = (uint64_t)p[0] << 16 | (uint64_t)p[n >> 1] << 8 | p[n - 1];
        }
        return hc_fold(hc_fold(a ^ seeds[1], b ^ state), seeds[2]);
    }

    /* xxh64 with seed 0. */
    #define HC_P1 0x9E3779B185EBCA87ULL
    #define HC_P2 0xC2B2AE3D27D4EB4FULL
    #define HC_P3 0x165667B19E3779F9ULL
    #define HC_P4 0x85EBCA77C2B2AE63ULL
    #define HC_P5 0x27D4EB2F165667C5ULL
    static inline uint64_t hc_rotated(uint64_t v, int n) { return v << n | v >> (64 - n); }
    static inline uint64_t hc_round(uint64_t lane, uint64_t v) { return hc_rotated(lane + v * HC_P2, 31) * HC_P1; }

    static uint64_t hc_xxh64(const uint8_t *p, size_t n) {
        const uint8_t *end = p + n;
        uint64_t h;
        if (n >= 32) {
            uint64_t lanes[4] = {HC_P1 + HC_P2, HC_P2, 0, 0 - HC_P1};
            for (; end - p >= 32; p += 32)
                for (int k = 0; k < 4; k++) lanes[k] = hc_round(lanes[k], hc_read64(p + 8 * k));
            h = hc_rotated(lanes[0], 1) + hc_rotated(lanes[1], 7) + hc_rotated(lanes[2], 12) + hc_rotated(lanes[3], 18);
            for (int k = 0; k < 4; k++) h = (h ^ hc_round(0, lanes[k])) * HC_P1 + HC_P4;
        } else {
            h = HC_P5;
        }
        h += n;
        for (; end - p >= 8; p += 8) h = hc_rotated(h ^ hc_round(0, hc_read64(p)), 27) * HC_P1 + HC_P4;
        if (end - p >= 4) {
            h = hc_rotated(h ^ hc_read32(p) * HC_P1, 23) * HC_P2 + HC_P3;
            p += 4;
        }
        for (; p < end; p++) h = hc_rotated(h ^ *p * HC_P5, 11) * HC_P1;
        h = (h ^ h >> 33) * HC_P2;
        h = (h ^ h >> 29) * HC_P3;
        return h ^ h >> 32;
    }

    /* The CRC-64 of Redis DUMP payloads (Jones, reflected, initial value 0), slicing-by-8. */
    static uint64_t hc_crc64_table[8][256];

    static void hc_crc64_make(void) {
        for (int n = 0; n < 256; n++) {
            uint64_t crc = (uint64_t)n;
            for (int bit = 0; bit < 8; bit++) crc = crc >> 1 ^ (crc & 1 ? 0x95AC9329AC4BC9B5ULL : 0);
            hc_crc64_table[0][n] = crc;
        }
        for (int k = 1; k < 8; k++)
            for (int n = 0; n < 256; n++) {
                uint64_t crc = hc_crc64_table[k - 1][n];
                hc_crc64_table[k][n] = hc_crc64_table[0][crc & 255] ^ crc >> 8;
            }
    }

    static uint64_t hc_crc64(uint64_t crc, const uint8_t *p, size_t n) {
        for (; n >= 8; p += 8, n -= 8) {
            uint64_t word = 0;
            for (int k = 0; k < 8; k++) word |= (uint64_t)p[k] << 8 * k;
            crc ^= word;
            word = 0;
            for (int k = 0; k < 8; k++) word ^= hc_crc64_table[7 - k][crc >> 8 * k & 255];
            crc = word;
        }
        for (; n; p++, n--) crc = hc_crc64_table[0][(crc ^ *p) & 255] ^ crc >> 8;
        return crc;
    }
    """
    void prefetch "hc_prefetch"(const void* at) nogil
    void hc_crc_make() nogil
    uint32_t hc_crc16(const uint8_t* data, size_t size) nogil
    uint64_t hc_read64(const uint8_t* data) nogil
    uint64_t hc_read32(const uint8_t* data) nogil
    uint64_t hc_hash(const uint8_t* data, size_t size, const uint64_t* seeds) nogil
    void hc_crc64_make() nogil
    uint64_t hc_crc64(uint64_t crc, const uint8_t* data, size_t size) nogil
    uint64_t hc_xxh64(const uint8_t* data, size_t size) nogil

hc_crc_make()

# Random seeds, chosen once per process.
cdef uint64_t[3] SEEDS
SEEDS[0], SEEDS[1], SEEDS[2] = [int.from_bytes(urandom(8), "little") | 1 for _ in range(3)]


cdef uint32_t SLOT_MASK = 16383


def divide(int slots):
    """Set the slot count (a power of two) and use fixed hash seeds. For simulations; call it before any key is stored."""
    global SLOT_MASK
    SLOT_MASK = slots - 1
    SEEDS[0], SEEDS[1], SEEDS[2] = 1, 3, 5


hc_crc64_make()


def crc64(bytes data not None, uint64_t crc=0):
    """Return the checksum of a Redis DUMP payload. ``crc`` is the checksum of the preceding data."""
    return hc_crc64(crc, <const uint8_t*>PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))


cdef inline uint64_t hash_of(const char* key, size_t size) noexcept nogil:
    return hc_hash(<const uint8_t*>key, size, SEEDS)


cdef inline uint32_t slot_of(const char* key, size_t size) noexcept nogil:
    """Return a key's slot: from its hash tag if it has a non-empty one, otherwise from the whole key."""
    cdef const char* begin = <const char*>memchr(key, c"{", size)
    cdef const char* end
    if begin != NULL:
        begin += 1
        end = <const char*>memchr(begin, c"}", key + size - begin)
        if end != NULL and end > begin:
            return hc_crc16(<const uint8_t*>begin, end - begin) & SLOT_MASK
    return hc_crc16(<const uint8_t*>key, size) & SLOT_MASK
