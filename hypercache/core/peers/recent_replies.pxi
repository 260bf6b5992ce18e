# The replies to forwarded writes, which travel in units so that the next primary can answer a resent request.
#
# Without replies, `UnitHead.begun` is the table of `hypercache.replication.stream._begun_requests`, whose size is odd. Otherwise:
#
#   table size u32, table, then for each request: link id u64, request number u32, size u32, replies
#
# A zero byte makes the total size even if necessary. Release 0.7.0 takes that for a table which proves nothing.

from hypercache.core._limits import RECENT_REPLIES_MAX_BYTES, RECENT_REPLIES_SECONDS, UNIT_REPLY_MAX_BYTES

cdef size_t RECENT_MAX_BYTES = RECENT_REPLIES_MAX_BYTES, RECENT_REPLY_MAX_BYTES = UNIT_REPLY_MAX_BYTES

cdef enum:
    TABLE_SIZE_BYTES = 4
    RECENT_HEAD_BYTES = 16


@cython.final
cdef class RecentReplies:
    """The replies of one primary to its latest forwarded writes, oldest first. At the size limit, the older half is dropped.

    Attributes:
        end: the offset of the next entry. Offsets count the dropped entries too.
    """

    cdef OutputBuffer entries
    cdef readonly uint64_t end
    # The entries before this offset are dropped at this time.
    cdef uint64_t expiring
    cdef double expires_at

    def __dealloc__(self):
        free(self.entries.ptr)

    def record(self, uint64_t link_id, uint32_t number, bytes replies not None):
        """Add the replies to a request's leading commands, unless they are large. No unit may leave without their writes."""
        self.append(link_id, number, PyBytes_AS_STRING(replies), PyBytes_GET_SIZE(replies))

    cdef int append(self, uint64_t link_id, uint32_t number, const char* replies, size_t size) except -1:
        cdef uint8_t* entry
        if not 0 < size <= RECENT_REPLY_MAX_BYTES:
            return 0
        if self.entries.size + RECENT_HEAD_BYTES + size > RECENT_MAX_BYTES:
            self.keep_last(RECENT_MAX_BYTES // 2)
        entry = <uint8_t*>reserve(&self.entries, RECENT_HEAD_BYTES + size)
        hc_put64(entry, link_id)
        hc_put32(entry + 8, number)
        hc_put32(entry + 12, <uint32_t>size)
        memcpy(entry + RECENT_HEAD_BYTES, replies, size)
        self.entries.size += RECENT_HEAD_BYTES + size
        self.end += RECENT_HEAD_BYTES + size
        return 0

    def find(self, uint64_t link_id, uint32_t number):
        """Return the latest replies that were recorded for a request; empty if there are none."""
        cdef const uint8_t* entries = <const uint8_t*>self.entries.ptr
        cdef const uint8_t* found = NULL
        cdef size_t pos = 0
        while pos < self.entries.size:
            if hc_u32(entries + pos + 8) == number and hc_u64(entries + pos) == link_id:
                found = entries + pos
            pos += recent_entry_size(entries + pos)
        if found == NULL:
            return b""
        return PyBytes_FromStringAndSize(<const char*>found + RECENT_HEAD_BYTES, hc_u32(found + 12))

    def expire(self, double now):
        """Drop the entries that are between one and two `RECENT_REPLIES_SECONDS` old. Call it periodically."""
        if now < self.expires_at:
            return
        self.keep_last(self.end - self.expiring)
        self.expiring, self.expires_at = self.end, now + RECENT_REPLIES_SECONDS
        if not self.entries.size:
            release_input(&self.entries)

    cdef size_t first_within(self, size_t pos, size_t max_bytes) noexcept:
        """Return the index of the first entry at or after `pos` from which the rest has at most `max_bytes`."""
        while self.entries.size - pos > max_bytes:
            pos += recent_entry_size(<const uint8_t*>self.entries.ptr + pos)
        return pos

    cdef void keep_last(self, size_t max_bytes) noexcept:
        cdef size_t pos = self.first_within(0, max_bytes)
        if pos:
            self.entries.size -= pos
            memmove(self.entries.ptr, self.entries.ptr + pos, self.entries.size)

    cpdef bytes encode(self, bytes table, uint64_t start, size_t max_bytes):
        """Return a table together with the entries since an earlier `end`, or the latest that fit into ``max_bytes`` with it."""
        cdef size_t table_size = len(table), head = TABLE_SIZE_BYTES + table_size, pos, size
        cdef bytes encoded
        cdef char* ptr
        if start >= self.end or max_bytes <= head:
            return table
        pos = self.first_within(self.entries.size - min(self.entries.size, <size_t>(self.end - start)), max_bytes - head - 1)
        size = self.entries.size - pos
        if not size:
            return table
        encoded = PyBytes_FromStringAndSize(NULL, head + size + (head + size) % 2)
        ptr = PyBytes_AS_STRING(encoded)
        ptr[PyBytes_GET_SIZE(encoded) - 1] = 0
        hc_put32(<uint8_t*>ptr, <uint32_t>table_size)
        memcpy(ptr + TABLE_SIZE_BYTES, PyBytes_AS_STRING(table), table_size)
        memcpy(ptr + head, self.entries.ptr + pos, size)
        return encoded

    def receive(self, bytes begun not None):
        """Add the entries in a result of `encode`, and return its table. That is empty if it is malformed."""
        return self.receive_at(<const uint8_t*>PyBytes_AS_STRING(begun), PyBytes_GET_SIZE(begun))

    cdef bytes receive_at(self, const uint8_t* begun, size_t size):
        cdef const uint8_t* entry
        cdef size_t pos
        if size % 2:
            return PyBytes_FromStringAndSize(<const char*>begun, size)
        if size < TABLE_SIZE_BYTES or not hc_u32(begun) % 2 or hc_u32(begun) > size - TABLE_SIZE_BYTES:
            return b""
        pos = TABLE_SIZE_BYTES + <size_t>hc_u32(begun)
        while size - pos >= RECENT_HEAD_BYTES and size - pos >= recent_entry_size(begun + pos):
            entry = begun + pos
            self.append(hc_u64(entry), hc_u32(entry + 8), <const char*>entry + RECENT_HEAD_BYTES, hc_u32(entry + 12))
            pos += recent_entry_size(entry)
        return PyBytes_FromStringAndSize(<const char*>begun + TABLE_SIZE_BYTES, hc_u32(begun))


cdef inline size_t recent_entry_size(const uint8_t* entry) noexcept:
    return RECENT_HEAD_BYTES + <size_t>hc_u32(entry + 12)
