# The containers of `hypercache.store.tombstones`.
#
# A mass deletion leaves up to a million tombstones for a minute. As Python objects they take twice the memory, and Python's
# allocator keeps most of it afterwards.

cdef enum:
    PACKED_STAMP_BYTES = 16


cdef inline UnsignedWide read_stamp(const char* ptr) noexcept:
    cdef UnsignedWide stamp
    memcpy(&stamp, ptr, PACKED_STAMP_BYTES)
    return stamp


@cython.final
cdef class KeyStamps:
    """Equivalent of a dict of stamps by key, except that removals change the order.

    Args:
        pairs: the initial (key, stamp) pairs.
    """

    cdef Dict entries

    def __cinit__(self, pairs=()):
        if not dict_init(&self.entries):
            raise MemoryError
        for key, stamp in pairs:
            self[key] = stamp

    def __dealloc__(self):
        dict_free(&self.entries)

    def __sizeof__(self):
        return sizeof(PyObject) + sizeof(Dict) + sizeof(DictShard) + self.entries.bytes_used

    def __len__(self):
        return self.entries.count

    def __contains__(self, key):
        return self.get(key) is not None

    def __iter__(self):
        return iter(member_view(self, &self.entries))

    def __reversed__(self):
        """Yield the keys, last first. Keys may be added and removed meanwhile: none of the others is missed."""
        cdef uint32_t index = self.entries.count
        while index and self.entries.count:
            index = min(index, self.entries.count) - 1
            yield member_bytes(self.entries.ptr[index])

    def __eq__(self, other):
        return dict(self.items()) == other

    def __getitem__(self, key):
        stamp = self.get(key)
        if stamp is None:
            raise KeyError(key)
        return stamp

    def __setitem__(self, bytes key not None, UnsignedWide stamp):
        self.put(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), Stamp(<uint64_t>(stamp >> 64), <uint64_t>stamp))

    def __delitem__(self, bytes key not None):
        if not self.remove(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key)):
            raise KeyError(key)

    def get(self, bytes key not None, other=None):
        """Return a key's stamp, or the default if it is absent."""
        cdef Stamp stamp
        return boxed_stamp(stamp) if self.find(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), &stamp) else other

    def items(self):
        """Return a list of each key and its stamp."""
        cdef uint32_t i
        cdef list pairs = []
        for i in range(self.entries.count):
            pairs.append((member_bytes(self.entries.ptr[i]), read_stamp(entry_payload(self.entries.ptr[i]))))
        return pairs

    def later_than(self, UnsignedWide stamp):
        """Like `items`, but only those with a later stamp."""
        cdef uint32_t i
        cdef list pairs = []
        for i in range(self.entries.count):
            if read_stamp(entry_payload(self.entries.ptr[i])) > stamp:
                pairs.append((member_bytes(self.entries.ptr[i]), read_stamp(entry_payload(self.entries.ptr[i]))))
        return pairs

    def latest(self):
        """Return the latest stamp; 0 if there is none."""
        cdef uint32_t i
        cdef UnsignedWide stamp = 0
        for i in range(self.entries.count):
            if read_stamp(entry_payload(self.entries.ptr[i])) > stamp:
                stamp = read_stamp(entry_payload(self.entries.ptr[i]))
        return stamp

    cdef bint find(self, const char* key, size_t size, Stamp* stamp) noexcept:
        """Return whether a key is present. If so, set `stamp`."""
        cdef Argument name = Argument(key, size)
        cdef DictEntry* entry = dict_find(&self.entries, &name)
        cdef UnsignedWide packed
        if entry == NULL:
            return False
        packed = read_stamp(entry_payload(entry))
        stamp[0] = Stamp(<uint64_t>(packed >> 64), <uint64_t>packed)
        return True

    cdef int put(self, const char* key, size_t size, Stamp stamp) except -1:
        cdef Argument name = Argument(key, size)
        cdef uint64_t hashed = hash_of(key, size)
        cdef UnsignedWide packed = <UnsignedWide>stamp.clock << 64 | <UnsignedWide>stamp.origin
        cdef DictEntry* entry = bucket_entry(dict_bucket(&self.entries, hashed, &name)[0])
        if entry == NULL:
            entry = dict_add(&self.entries, hashed, &name, PACKED_STAMP_BYTES)
            if entry == NULL:
                raise MemoryError
        memcpy(entry_payload(entry), &packed, PACKED_STAMP_BYTES)
        return 0

    cdef bint remove(self, const char* key, size_t size) noexcept:
        """Remove a key. Return False if it is absent."""
        cdef Argument name = Argument(key, size)
        cdef DictEntry* entry = dict_unlink(&self.entries, &name)
        if entry != NULL:
            dict_free_entry(&self.entries, entry, PACKED_STAMP_BYTES)
        return entry != NULL


@cython.final
cdef class StampQueue:
    """Equivalent of a deque of (key, stamp). Each element of the list is a stamp, followed by its key."""

    cdef ChunkList chunks

    def __dealloc__(self):
        free_chunks(&self.chunks)

    def __len__(self):
        return self.chunks.total

    def __getitem__(self, int64_t index):
        cdef ListPosition position
        cdef Argument element
        if not 0 <= index < self.chunks.total:
            raise IndexError("index out of range")
        position = element_at(&self.chunks, index)
        next_element(&self.chunks, &position, &element)
        key = PyBytes_FromStringAndSize(element.ptr + PACKED_STAMP_BYTES, element.size - PACKED_STAMP_BYTES)
        return key, read_stamp(element.ptr)

    def __eq__(self, other):
        return list(self) == list(other)

    def append(self, tuple entry not None):
        """Add a key and its stamp at the end."""
        cdef bytes key = entry[0]
        cdef UnsignedWide stamp = entry[1]
        cdef bytes joined = PyBytes_FromStringAndSize(NULL, PACKED_STAMP_BYTES + len(key))
        cdef Argument element
        memcpy(PyBytes_AS_STRING(joined), &stamp, PACKED_STAMP_BYTES)
        memcpy(PyBytes_AS_STRING(joined) + PACKED_STAMP_BYTES, PyBytes_AS_STRING(key), len(key))
        view_bytes(joined, &element)
        if not push_element(&self.chunks, &element, False):
            raise MemoryError

    def popleft(self):
        """Remove and return the first key and its stamp."""
        entry = self[0]
        drop_elements(&self.chunks, 1, True)
        return entry

    def clear(self):
        """Remove all entries."""
        free_chunks(&self.chunks)
        memset(&self.chunks, 0, sizeof(ChunkList))
