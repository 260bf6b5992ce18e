# The keys of a table that have changed, for plug-ins and outbound feeds. The table records them where it stores and removes
# records, so it makes no difference what caused a change.

cdef extern from "Python.h":
    int PyGC_Disable()
    int PyGC_Enable()

cdef Py_ssize_t _CHANGED_KEY_BYTES = CHANGED_KEY_BYTES


@cython.final
cdef class ChangedKeys:
    """Records the changed keys that have one of ``prefixes``, which are sorted and do not start with one another.

    Beyond ``limit`` bytes, it records only that any key may have changed.

    Attributes:
        watched: by key, a function to call when it may have changed. It runs during the change, so it must not use the table.
        on_added: called in the same way with each newly recorded key and the size of its record in bytes; None for no call.
        on_first: called in the same way at the first change after `take`; None for no call.
        ignores_floors: whether the removal of the records at or below a floor counts as no change.
    """

    cdef readonly list prefixes
    cdef public dict watched
    cdef public object on_added, on_first
    cdef public bint ignores_floors
    cdef bytes wanted_slots
    # 1 for each byte with which a recorded key can start. Most other keys need no further comparison.
    cdef uint8_t[256] first_bytes
    cdef dict keys
    cdef Py_ssize_t size, limit

    def __cinit__(self, list prefixes not None, Py_ssize_t limit):
        cdef bytes prefix
        self.prefixes, self.limit, self.keys, self.watched = prefixes, limit, {}, {}
        for prefix in prefixes:
            if prefix:
                self.first_bytes[<uint8_t>PyBytes_AS_STRING(prefix)[0]] = 1
            else:
                memset(self.first_bytes, 1, 256)

    @property
    def count(self):
        """The number of recorded keys; -1 if any key may have changed."""
        return -1 if self.keys is None else len(self.keys)

    def limit_to(self, bytes slots not None):
        """Record only the keys of the slots that are marked with 1."""
        if len(slots) != SLOT_MASK + 1:
            raise ValueError("the slot map has the wrong size")
        self.wanted_slots = slots

    def take(self):
        """Return and forget the keys; None if any key may have changed."""
        keys, self.keys, self.size = self.keys, {}, 0
        return keys

    cdef inline void lose(self) noexcept:
        if self.on_first is not None and self.keys is not None and not self.keys:
            call_within_table(self.on_first)
        self.keys = None
        if self.watched:
            self.call_back_all()

    cdef void call_back_all(self) noexcept:
        for callback in self.watched.values():
            call_within_table(callback)

    cdef void call_back(self, const char* key, size_t size) noexcept:
        callback = self.watched.get(PyBytes_FromStringAndSize(key, size))
        if callback is not None:
            call_within_table(callback)

    cdef inline void add(self, Record* record) noexcept:
        cdef const char* key = key_ptr(record)
        cdef size_t size = key_size(record)
        if self.watched:
            self.call_back(key, size)
        if self.wanted_slots is not None and not PyBytes_AS_STRING(self.wanted_slots)[slot_of(key, size)]:
            return
        if not size or self.first_bytes[<uint8_t>key[0]]:
            self.add_if_matching(key, size, record)

    cdef void add_if_matching(self, const char* key, size_t size, Record* record) noexcept:
        cdef Py_ssize_t low = 0, high = len(self.prefixes), middle
        cdef bytes prefix
        cdef size_t length
        cdef int order
        while low < high and self.keys is not None:
            middle = (low + high) >> 1
            prefix = <bytes>self.prefixes[middle]
            length = PyBytes_GET_SIZE(prefix)
            order = memcmp(key, PyBytes_AS_STRING(prefix), min(size, length))
            if order > 0:
                low = middle + 1
            elif order < 0 or size < length:
                high = middle
            else:
                self.insert(key, size, record)
                return

    cdef void insert(self, const char* key, size_t size, Record* record) noexcept:
        cdef Py_ssize_t before = len(self.keys)
        try:
            name = PyBytes_FromStringAndSize(key, size)
            self.keys[name] = None
        except MemoryError:
            self.lose()
            return
        if len(self.keys) > before:
            if not before and self.on_first is not None:
                call_within_table(self.on_first)
            self.size += size + _CHANGED_KEY_BYTES
            if self.size > self.limit:
                self.lose()
            elif self.on_added is not None:
                self.report_added(name, record_memory(record))

    cdef void report_added(self, bytes key, Py_ssize_t size) noexcept:
        """Like `call_within_table`, with arguments."""
        cdef bint was_enabled = PyGC_Disable()
        try:
            self.on_added(key, size)
        finally:
            if was_enabled:
                PyGC_Enable()


cdef void call_within_table(object callback) noexcept:
    """Call Python in the middle of a change. The garbage collector must not run, because it could free a snapshot of the table."""
    cdef bint was_enabled = PyGC_Disable()
    try:
        callback()
    finally:
        if was_enabled:
            PyGC_Enable()


cdef inline void note_change(Table table, Record* record) noexcept:
    """Record that a key was written, got a new deadline or is being removed."""
    if table.changed_keys is not None:
        table.changed_keys.add(record)
    if table.feed_keys is not None:
        note_for_feeds(table, record)


cdef void note_for_feeds(Table table, Record* record) noexcept:
    cdef ChangedKeys recorder
    for recorder in table.feed_keys:
        recorder.add(record)


cdef inline void note_all_changed(Table table, bint by_floor=False) noexcept:
    cdef ChangedKeys recorder
    if table.changed_keys is not None and not (by_floor and table.changed_keys.ignores_floors):
        table.changed_keys.lose()
    if table.feed_keys is not None:
        for recorder in table.feed_keys:
            if not (by_floor and recorder.ignores_floors):
                recorder.lose()


cdef int note_slot_changed(Table table, Node* node) except -1:
    cdef RecordArray found
    cdef uint32_t i
    if table.changed_keys is not None or table.feed_keys is not None:
        found = RecordArray()
        found.gather(node)
        for i in range(found.count):
            note_change(table, found.ptr[i])
    return 0
