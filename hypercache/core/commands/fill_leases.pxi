# HYPERCACHE.FETCH of a fresh value. `hypercache.resp.commands.types.fill_leases` grants the lease for a miss or a stale value.

from hypercache.levels import RAFT as RAFT_LEVEL
from hypercache.limits import FILL_LEASE_MAX_SECONDS

cdef int64_t FILL_LEASE_MAX_MS = int(FILL_LEASE_MAX_SECONDS * 1000)


cdef inline bint is_plain_fetch(Request* request, Argument* a) noexcept:
    """Return whether a HYPERCACHE.FETCH certainly has no option BLOCK."""
    return request.count == 3 or (request.count == 5 and is_word(&a[3], b"STALE", 5))


cdef bint fetch_hit(Engine engine, Request* request, Argument* a, OutputBuffer* out) except -1:
    """Reply to a HYPERCACHE.FETCH that finds a fresh string. Return False to fall back to Python."""
    cdef int64_t lease_ms = 0, stale_ms = -1, block_ms = -1, deadline
    cdef int64_t* option
    cdef Record* record
    cdef int i = 3
    if not request.count & 1 or not to_int64(a[2].ptr, a[2].size, &lease_ms) or not 0 < lease_ms <= FILL_LEASE_MAX_MS:
        return False
    while i < request.count:
        option = &stale_ms if is_word(&a[i], b"STALE", 5) else &block_ms if is_word(&a[i], b"BLOCK", 5) else NULL
        if option == NULL or option[0] >= 0 or not to_int64(a[i + 1].ptr, a[i + 1].size, option) or option[0] < 0:
            return False
        i += 2
    if not engine.table.direct and engine.store.level == RAFT_LEVEL:
        return False
    if not engine.find(request, &record) or record == NULL or not is_string(record):
        return False
    deadline = deadline_of(record)
    if deadline and deadline - engine.table.now <= stale_ms:
        return False
    add(out, b"*3\r\n$3\r\nhit\r\n", 13)
    engine.reply_value(record, out)
    engine.reply_nil(out)
    return True
