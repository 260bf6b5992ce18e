# The field deadlines of a large hash. `hypercache.values.expiring_hashes` is the Python equivalent.
#
# - `LargeHash.times` has one deadline or 0 for each entry, at the entry's index. It gives a field's deadline and the live fields.
# - `LargeHash.timed` is a sorted set of the fields that have a deadline. It gives the expired fields.
# - The first deadline creates both, and they are kept after the last one, so that the next deadline need not fill `times` again.
# - The object's class is `LargeExpiringHash` exactly while it has a deadline, because the class determines the type code.
#
#   entries.ptr  [ a | b    | c | d    ]
#   times        [ 0 | 9000 | 0 | 5000 ]
#   timed        (5000, d), (9000, b)

cdef extern from "Python.h":
    void Py_SET_TYPE(object instance, PyTypeObject* kind)
    int PyByteArray_Resize(object array, Py_ssize_t size) except -1

cdef enum:
    TIME_BYTES = 8

# Later deadlines sort as this one, up to which every integer is an exact double.
cdef uint64_t SORTED_DEADLINE_MAX_MS = 1ULL << 53


@cython.final
cdef class LargeExpiringHash(LargeHash):
    """Equivalent of `hypercache.values.expiring_hashes.ExpiringHash`. It must have the layout of its base class."""

    def __cinit__(self):
        raise TypeError("call expire_at on a LargeHash")

    @property
    def deadlines(self):
        """The deadlines by field, as a read-only view."""
        cdef DeadlineView deadlines = DeadlineView.__new__(DeadlineView)
        deadlines.owner = self
        return deadlines

    @property
    def soonest(self):
        """The earliest deadline."""
        return soonest_deadline(self)

    def persist(self, bytes field not None):
        """Clear a field's TTL. Return whether it had one."""
        cdef Argument name
        view_bytes(field, &name)
        save_for_versions(self, self.versions, &self.entries, &name, False)
        return set_large_deadline(self, &name, 0)

    def expire(self, now_ms):
        """Remove and return the expired fields."""
        return [field for field in self.due(now_ms) if self.discard(field)]

    def due(self, now_ms, limit=None):
        """Return the expired fields, at most ``limit``."""
        count = self.count_due(now_ms)
        return self.timed.rows(0, count if limit is None else min(count, limit))[::2]

    def count_due(self, now_ms):
        """Return the number of expired fields, without visiting them."""
        return self.timed.before_score(now_ms, with_it=True)

    def soonest_after(self, now_ms):
        """Return the earliest deadline that has not passed, or None."""
        passed = self.count_due(now_ms)
        return int(self.timed.rows(passed, passed + 1)[1]) if passed < self.timed.entries.count else None

    def live_fields(self, uint64_t now_ms):
        """Return the fields that have not expired, as a sequence. This reads only `times`: about 1 ms per million fields."""
        cdef LiveFields live = LiveFields.__new__(LiveFields)
        cdef uint64_t* times = times_of(self)
        cdef uint32_t index, count = 0
        live.fields, live.indexes = self.fields, PyBytes_FromStringAndSize(NULL, self.entries.count * sizeof(uint32_t))
        cdef uint32_t* indexes = <uint32_t*>PyBytes_AS_STRING(live.indexes)
        for index in range(self.entries.count):
            indexes[count] = index
            count += not 0 < times[index] <= now_ms
        live.count = count
        return live

    def encoded(self):
        """Serialize as `EXPIRING_HASH.encode` does."""
        cdef uint32_t index
        deadlines = to_msgpack([times_of(self)[index] for index in range(self.entries.count)])
        return b"".join((b"\x92", LargeHash.encoded(self), deadlines))


@cython.final
cdef class DeadlineView:
    """Mapping view of the deadlines of a large hash."""

    cdef LargeHash owner

    def __len__(self):
        return self.owner.timed.entries.count

    def __contains__(self, field):
        return self.get(field) is not None

    def __iter__(self):
        return iter(self.keys())

    def __getitem__(self, field):
        deadline = self.get(field)
        if deadline is None:
            raise KeyError(field)
        return deadline

    def get(self, bytes field not None, other=None):
        """Return a field's deadline, or the default if it has none."""
        cdef Argument name
        view_bytes(field, &name)
        return deadline_of_entry(self.owner, dict_find(&self.owner.entries, &name)) or other

    def keys(self):
        """Return the fields that have a deadline."""
        return self.owner.timed.members

    def values(self):
        """Yield each deadline."""
        return (self[field] for field in self)

    def items(self):
        """Yield each field and its deadline."""
        return ((field, self[field]) for field in self)


@cython.final
cdef class LiveFields:
    """Sequence view of some fields of a large hash, which is valid until the hash changes."""

    cdef MemberView fields
    cdef bytes indexes  # begins with `count` items of the type uint32_t
    cdef uint32_t count

    def __len__(self):
        return self.count

    def __getitem__(self, places):
        cdef uint32_t* indexes = <uint32_t*>PyBytes_AS_STRING(self.indexes)
        chosen = range(self.count)[places]
        return [self[each] for each in chosen] if isinstance(places, slice) else self.fields[indexes[<uint32_t>chosen]]

    def __iter__(self):
        cdef uint32_t index
        for index in range(self.count):
            yield self.fields[(<uint32_t*>PyBytes_AS_STRING(self.indexes))[index]]


Mapping.register(DeadlineView)
stand_in(LargeExpiringHash, EXPIRING_HASH)


cdef inline uint64_t* times_of(LargeHash value) noexcept:
    return <uint64_t*>PyByteArray_AS_STRING(value.times)


cdef inline uint64_t deadline_of_entry(LargeHash value, DictEntry* entry) noexcept:
    """Return the deadline of an entry, which may be NULL; 0 for none."""
    return 0 if entry == NULL or value.times is None else times_of(value)[entry.index]


cdef inline int64_t soonest_deadline(LargeHash value) noexcept:
    """Return the earliest deadline; 0 for none."""
    return <int64_t>value.timed.ranks.firsts[0].score if value.timed is not None and value.timed.ranks.total else 0


cdef bint set_large_deadline(LargeHash value, Argument* field, uint64_t deadline) except -1:
    """Set a field's deadline, or clear it with 0. A missing field is ignored. Return whether it had one."""
    cdef DictEntry* entry = dict_find(&value.entries, field) if deadline or type(value) is LargeExpiringHash else NULL
    cdef bint had_deadline = deadline_of_entry(value, entry) != 0
    if entry == NULL or not (deadline or had_deadline):
        return False
    if value.times is None:
        value.timed, value.times = LargeSortedSet(), bytearray(<size_t>value.entries.count * TIME_BYTES)
    if deadline:
        put_score(value.timed, field, min(deadline, SORTED_DEADLINE_MAX_MS))
    else:
        drop_scored(value.timed, field)
    times_of(value)[entry.index] = deadline
    # Both are static types, to which an instance holds no reference.
    Py_SET_TYPE(value, <PyTypeObject*>LargeExpiringHash if value.timed.entries.count else <PyTypeObject*>LargeHash)
    return had_deadline


cdef bint set_large_field(LargeHash value, Argument* field, Argument* string, bint keeps_ttl) except -1:
    """Set a field. Return whether it is new."""
    cdef size_t count = value.entries.count
    if value.times is None:
        return hash_set(&value.entries, field, string)
    PyByteArray_Resize(value.times, (count + 1) * TIME_BYTES)
    times_of(value)[count] = 0
    if not keeps_ttl:
        set_large_deadline(value, field, 0)
    return hash_set(&value.entries, field, string)


cdef bint remove_large_field(LargeHash value, Argument* field) except -1:
    """Remove a field. Return whether it existed."""
    cdef DictEntry* entry = NULL if value.times is None else dict_find(&value.entries, field)
    if entry != NULL:
        set_large_deadline(value, field, 0)
        times_of(value)[entry.index] = times_of(value)[value.entries.count - 1]
        PyByteArray_Resize(value.times, <size_t>value.entries.count * TIME_BYTES)
    return drop_field(&value.entries, field)


cdef LargeHash to_large_expiring(object value):
    """Convert an `ExpiringHash`."""
    cdef LargeHash large = LargeHash(value.items())
    for field, deadline in value.deadlines.items():
        large.expire_at(field, deadline)
    return large
