# The containers of `hypercache.store.tombstones`, which uses a dict and a deque without the core.
#
# A mass deletion leaves up to a million tombstones for a minute. As Python objects they take twice the memory, and Python's
# allocator keeps most of it afterwards.

cdef enum:
    PACKED_STAMP_BYTES = 16


cdef inline object read_stamp(const char* ptr):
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
        cdef Argument name
        cdef uint64_t hashed
        cdef DictEntry* entry
        view_bytes(key, &name)
        hashed = hash_of(name.ptr, name.size)
        entry = bucket_entry(dict_bucket(&self.entries, hashed, &name)[0])
        if entry == NULL:
            entry = dict_add(&self.entries, hashed, &name, PACKED_STAMP_BYTES)
            if entry == NULL:
                raise MemoryError
        memcpy(entry_payload(entry), &stamp, PACKED_STAMP_BYTES)

    def __delitem__(self, bytes key not None):
        cdef Argument name
        cdef DictEntry* entry
        view_bytes(key, &name)
        entry = dict_unlink(&self.entries, &name)
        if entry == NULL:
            raise KeyError(key)
        dict_free_entry(&self.entries, entry, PACKED_STAMP_BYTES)

    def get(self, bytes key not None, other=None):
        """Return a key's stamp, or the default if it is absent."""
        stamp = self.find(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
        return other if stamp is None else stamp

    def items(self):
        """Return a list of each key and its stamp."""
        cdef uint32_t i
        cdef list pairs = []
        for i in range(self.entries.count):
            pairs.append((member_bytes(self.entries.ptr[i]), read_stamp(entry_payload(self.entries.ptr[i]))))
        return pairs

    cdef object find(self, const char* key, size_t size):
        """Return a key's stamp, or None."""
        cdef Argument name
        cdef DictEntry* entry
        name.ptr, name.size = key, size
        entry = dict_find(&self.entries, &name)
        return None if entry == NULL else read_stamp(entry_payload(entry))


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
