# Replays the commands of a delta on a large collection or a stream. `hypercache.raft_stores.command_replay` is the reference
# implementation, and runs all other commands.

from hypercache.values.encoding_limits import Packing

# The commands that change one collection, and need neither the time nor random numbers.
cdef dict _REPLAYED_OPS = {
    NAMES[each]: each
    for each in (
        HSET, HMSET, HDEL, HINCRBY, SADD, SREM, LPUSH, RPUSH, LPOP, RPOP, LREM, LTRIM,
        ZADD, ZINCRBY, ZREM, ZREMRANGEBYRANK, ZREMRANGEBYSCORE, XADD, XTRIM,
    )
}
# A replica's own settings must not affect the result.
cdef object _DEFAULT_PACKING = Packing()


@cython.final
cdef class DeltaReplayer:
    """Runs commands on a value, without a store or a session."""

    cdef Engine engine
    cdef RequestParser reader

    def __cinit__(self):
        self.engine, self.reader = Engine(None, None, None, None, 0), RequestParser()
        self.reader.arguments_max, self.reader.length_max = ARGUMENTS_KEPT_COUNT, INLINE_MAX_BYTES

    cdef Py_ssize_t replay(self, Argument* key, object value, Argument* commands) except -1:
        """Run the leading commands in place, up to the first that needs Python. Return their size."""
        cdef OutputBuffer replies = OutputBuffer(NULL, 0, 0)
        cdef Request request
        cdef Argument* a
        cdef size_t done = 0
        try:
            while self.reader.leave(done) < commands.size:
                if self.reader.read(commands.ptr, commands.size, &request) != PARSE_COMPLETE:
                    break
                a, replies.size = self.reader.arguments, 0
                request.op = _REPLAYED_OPS.get(bytes_of(a).upper(), -1)
                if request.op < 0 or request.count < 2 or not is_same(&a[1], key):
                    break
                if type(value) is Stream:
                    if not replay_on_stream(&request, a, value):
                        break
                elif not (len(value) and run_on_kind(self.engine, &request, a, value, &replies)):
                    break
                done = request.end
        finally:
            free(replies.ptr)
        return done


cdef bint replay_on_stream(Request* request, Argument* a, object value) except -1:
    """Run XADD with an id, or XTRIM, unless the trim is approximate. Return False, with nothing changed, to fall back to Python."""
    cdef int count = request.count, i, index
    cdef Trim trim
    i = read_trim(a, 2, count, &trim) if request.op in (XADD, XTRIM) else -1
    if i < 0 or trim.inexact:
        return False
    if request.op == XADD:
        entry = read_id(&a[i]) if i + 2 < count and (count - i) % 2 else None
        if entry is None or not entry > value.last_id:
            return False
        add_row(value, entry, tuple([bytes_of(&a[index]) for index in range(i + 1, count)]), _DEFAULT_PACKING)
    elif i == 2 or i != count:
        return False
    apply_trim(&trim, value, _DEFAULT_PACKING)
    return True
