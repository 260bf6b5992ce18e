# The output that waits for its writes to be committed (docs/internals/replication.md, "Commits").
#
# A *position* names a round of units. Output needs the position of the last write that it may reflect, and a valid lease. This
# class answers what some output needs, and keeps the callbacks that wait. `hypercache.replication.commits` sends the units, follows
# the acks and renews the lease.

cdef enum:
    ALL_SLOTS_COUNT = 16384


@cython.final
cdef class Commits:
    """Tells how far this node's writes are committed.

    Each `position_for` method returns the position that output must wait for, or 0 if it may leave now. Call it in the same step
    in which the commands have run, after them. Output of commands that began before `discards` last changed must fail instead.

    Args:
        stream: the node's `hypercache.changes.position.StreamPosition`.
        stores: the node's stores by name.
        seconds: the clock of the lease.
        renew: starts a renewal of the lease, and sets `renew_at` and `renewal`.
        schedule_send: makes the units leave at the end of the round. `is_send_scheduled` is true until then.

    Attributes:
        committed: all replicas in sync have acknowledged the changes up to this position.
        discards: how often the writes that were not committed have been given up.
        lease_until: until this time, no other node serves this node's slots.
        renew_at: from this time on, output starts a renewal.
        renewal: the position whose commit extends the lease beyond `renew_at`.
        held: a heap of each waiting position, the number of its `hold` call, and its callback; read-only.
        highest_held: the highest position that has ever been held.
    """

    cdef object stream, seconds, renew, schedule_send
    cdef dict stores
    cdef readonly uint64_t committed, discards, highest_held
    cdef public uint64_t renewal
    cdef public double lease_until, renew_at
    cdef public bint is_send_scheduled
    cdef readonly list held
    cdef uint64_t holds_count
    # The position of the last write to each slot in any `quorum` store, and that of the last flush or swap.
    cdef uint64_t[ALL_SLOTS_COUNT] slot_positions
    cdef uint64_t flush_position

    def __cinit__(self, stream, dict stores not None, seconds, renew, schedule_send):
        self.stream, self.stores, self.seconds, self.renew, self.schedule_send = stream, stores, seconds, renew, schedule_send
        self.held = []

    cpdef uint64_t next_position(self) except? 0:
        """Return the position of the writes that have not left yet."""
        return <uint64_t>self.stream.last + 1

    cpdef int note_keys(self, Table table, keys) except -1:
        """Record the changes to some keys, which leave a table's journal for the next units."""
        cdef bytes key
        if table.awaits_commit:
            table.write_position = self.next_position()
            for key in keys:
                self.slot_positions[slot_of(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))] = table.write_position
        return 0

    def note_flush(self):
        """Record a change to any keys of any store, which leaves with the next units."""
        self.flush_position = self.next_position()

    cpdef uint64_t position_for(self, Table table) except? 0:
        """Return the position for output that may reflect any key of a table."""
        if table.commits is None:
            return 0
        return self.with_lease(self.written_in(table))

    cpdef uint64_t position_for_all(self) except? 0:
        """Return the position for output that may reflect any key of any store."""
        return self.with_lease(self.written_in_all())

    cdef inline uint64_t written_in(self, Table table) except? 0:
        """Like `written_at`, for any key of a table."""
        if not table.awaits_commit:
            return 0
        return self.next_position() if table.dirty else max(table.write_position, self.flush_position)

    cpdef uint64_t written_in_all(self) except? 0:
        """Like `position_for_all`, but without the lease, and the result may be committed."""
        cdef uint64_t position = 0
        for store in self.stores.values():
            position = max(position, self.written_in(<Table?>store.table))
        return position

    cdef inline uint64_t written_at(self, Table table, const char* key, size_t size, uint32_t slot) except? 0:
        """Return the position of the last write that a key may reflect. Pass the highest result to `with_lease`."""
        if not table.awaits_commit:
            return 0
        if table.dirty and PyBytes_FromStringAndSize(key, size) in table.dirty:
            return self.next_position()
        return max(self.slot_positions[slot], self.flush_position)

    cdef uint64_t with_lease(self, uint64_t position) except? 0:
        """Return the position for output that reflects the writes up to a position, and that needs the lease."""
        cdef double now = self.seconds()
        if now >= self.renew_at:
            self.renew()
        if now >= self.lease_until:
            position = max(position, self.renewal)
        return position if position > self.committed else 0

    cpdef int hold(self, uint64_t position, callback) except -1:
        """Call ``callback`` later, between two commands: with True once a position is committed, with False if it is given up."""
        self.holds_count += 1
        heappush(self.held, (position, self.holds_count, callback))
        self.highest_held = max(self.highest_held, position)
        if not self.is_send_scheduled:
            self.is_send_scheduled = True
            self.schedule_send()
        return 0

    def advance(self, uint64_t position):
        """Record that a position is committed. Remove and return the callbacks that have waited for it, oldest first."""
        cdef list released = []
        self.committed = max(self.committed, position)
        while self.held and <uint64_t>self.held[0][0] <= self.committed:
            released.append(heappop(self.held))
        return oldest_callbacks_first(released)

    def discard(self):
        """Give up the writes that are not committed. Remove and return all callbacks, oldest first."""
        held, self.held = self.held, []
        self.discards += 1
        return oldest_callbacks_first(held)


cdef list oldest_callbacks_first(list entries):
    """Return the callbacks of some entries of `Commits.held`."""
    if len(entries) > 1:
        entries.sort(key=itemgetter(1))
    return [callback for _, _, callback in entries]
