# Record: one key with its value and metadata, in a single allocation.
#
# - Strings up to `INLINE_MAX_BYTES` and packed collections are stored inline. Any other value is an `ObjectRef`.
# - The optional fields come last, so adding or removing them does not move the value.
#
#   0       8      12         16           20
#   +-------+------+----------+------------+-----+-------+------------+------------+
#   | clock | used | key_size | value_size | key | value | deadline 8 | origin 8   |
#   +-------+------+----------+------------+-----+-------+------------+------------+
#                                                          if EXPIRES   if FOREIGN
#
#   key_size:    bit 31 AFTER_SNAPSHOT, bit 30 FOREIGN, bit 29 EXPIRES, bits 0-28 the length
#   value_size:  bit 31 PACKED, bits 0-30 the length; all ones means OBJECT
#
# No flag is left for tags. A record with tags is *extended*: it is FOREIGN with the origin `EXTENSION_MARK`, and continues with
#
#   | Extension, with the real origin | tag list (tags.pxi) | positions (tag_index.pxi) |

cdef packed struct Record:
    uint64_t clock     # upper half of the stamp
    uint32_t used      # access time and the state of the eviction policy
    uint32_t key_size  # length and flags
    uint32_t value_size

cdef enum:
    HEAD_BYTES = 20
    KEY_MAX_BYTES = 0x1FFFFFFF
    EXPIRES = 0x20000000  # a deadline follows the value
    FOREIGN = 0x40000000  # another node made the stamp; its id follows
    AFTER_SNAPSHOT = 0x80000000  # written after the active snapshot started
    PACKED = 0x80000000   # in value_size: the value is a small collection in its wire encoding (`hypercache.values.Encoded`)
    OBJECT = 0xFFFFFFFF   # as value_size: the value is an `ObjectRef`
    INLINE_MAX_BYTES = 256 * 1024  # longer strings are stored as objects, so they can be passed on without a copy
    BYTES_HEAD = 33  # overhead of a bytes object
    LAZY_FREE_BYTES = 1 << 22  # freeing this much takes about 1 ms
    LAZY_FREE_MAX_COUNT = 8  # if this many values await lazy freeing, a large string is freed at once
    LAZY_FREE_STEP_COUNT = 2000  # collection members freed per step

cdef extern from "Python.h":
    Py_ssize_t Py_REFCNT(PyObject* value) noexcept

cdef extern from *:
    """
    #pragma GCC diagnostic push
    #pragma GCC diagnostic ignored "-Wdeprecated-declarations"
    /* Resizes an unshared bytes object and returns it. If out of memory, returns NULL and leaves it unchanged. A large object is
       not copied. Resets the cached hash, so the caller may change the content. */
    static PyObject *hc_resize(PyObject *text, Py_ssize_t size)
    {
        if (size != PyBytes_GET_SIZE(text))
            text = (PyObject *)PyObject_Realloc(text, offsetof(PyBytesObject, ob_sval) + size + 1);
        if (text) {
            Py_SET_SIZE(text, size);
            ((PyBytesObject *)text)->ob_sval[size] = 0;
            ((PyBytesObject *)text)->ob_shash = -1;
        }
        return text;
    }
    #pragma GCC diagnostic pop
    """
    PyObject* hc_resize(PyObject* text, Py_ssize_t size) noexcept


cdef packed struct Extension:
    uint64_t origin
    uint64_t sequence  # when the value was tagged (`TagIndex.sequence`)
    uint16_t tags_size
    uint8_t tag_count

# A record whose origin really has this value is extended too, with an empty tag list.
cdef extern from *:
    const uint64_t EXTENSION_MARK "UINT64_MAX"


cdef packed struct ObjectRef:
    # An owned reference to a Python object, and its memory use when it was stored. The object may have changed in place since.
    PyObject* value
    int64_t weight


cdef inline size_t key_size(Record* record) noexcept nogil:
    return record.key_size & KEY_MAX_BYTES


cdef inline size_t value_size(Record* record) noexcept nogil:
    return sizeof(ObjectRef) if record.value_size == OBJECT else record.value_size & ~<uint32_t>PACKED


cdef inline char* key_ptr(Record* record) noexcept nogil:
    return <char*>record + HEAD_BYTES


cdef inline char* value_ptr(Record* record) noexcept nogil:
    return <char*>record + HEAD_BYTES + key_size(record)


cdef inline size_t tail_size(uint32_t flags) noexcept nogil:
    return (8 if flags & EXPIRES else 0) + (8 if flags & FOREIGN else 0)


cdef inline Extension* extension_of(Record* record) noexcept nogil:
    """Return a record's extension, or NULL if it has none."""
    cdef char* end
    cdef uint64_t origin
    if not record.key_size & FOREIGN:
        return NULL
    end = value_ptr(record) + value_size(record) + tail_size(record.key_size)
    memcpy(&origin, end - 8, 8)
    return <Extension*>end if origin == EXTENSION_MARK else NULL


cdef inline size_t extension_size(size_t tags_size, size_t tag_count) noexcept nogil:
    return sizeof(Extension) + tags_size + tag_count * sizeof(uint32_t)


cdef inline size_t size_of(Record* record) noexcept nogil:
    cdef size_t size = HEAD_BYTES + key_size(record) + value_size(record) + tail_size(record.key_size)
    cdef Extension* extension = extension_of(record)
    return size if extension == NULL else size + extension_size(extension.tags_size, extension.tag_count)


cdef inline ObjectRef object_ref_of(Record* record) noexcept nogil:
    cdef ObjectRef stored
    memcpy(&stored, value_ptr(record), sizeof(ObjectRef))
    return stored


cdef inline Py_ssize_t record_memory(Record* record) noexcept nogil:
    """Return a record's memory use, including the object that it refers to."""
    cdef Py_ssize_t weight = allocation_size(size_of(record))
    if record.value_size == OBJECT:
        weight += object_ref_of(record).weight
    return weight


cdef inline int64_t deadline_of(Record* record) noexcept nogil:
    """Return the expiry time in Unix milliseconds, or 0 for none."""
    cdef int64_t deadline = 0
    if record.key_size & EXPIRES:
        memcpy(&deadline, value_ptr(record) + value_size(record), 8)
    return deadline


cdef inline uint64_t origin_of(Record* record, uint64_t own) noexcept nogil:
    cdef uint64_t origin = own
    if record.key_size & FOREIGN:
        memcpy(&origin, value_ptr(record) + value_size(record) + (8 if record.key_size & EXPIRES else 0), 8)
        if origin == EXTENSION_MARK:
            return extension_of(record).origin
    return origin


cdef inline void set_tail(Record* record, int64_t deadline, uint64_t origin) noexcept nogil:
    """Write the deadline and the origin if the record's flags call for them."""
    cdef char* tail = value_ptr(record) + value_size(record)
    if record.key_size & EXPIRES:
        memcpy(tail, &deadline, 8)
        tail += 8
    if record.key_size & FOREIGN:
        memcpy(tail, &origin, 8)


cdef inline object value_of(Record* record):
    """Return the value as a Python object."""
    if record.value_size == OBJECT:
        return <object>object_ref_of(record).value
    if record.value_size & PACKED:
        return unpacked(value_ptr(record), value_size(record))
    return PyBytes_FromStringAndSize(value_ptr(record), record.value_size)


cdef inline bint is_string(Record* record) noexcept:
    """Return whether the value is a string."""
    if record.value_size == OBJECT:
        return type(<object>object_ref_of(record).value) is bytes
    return record.value_size < PACKED


cdef inline bytes key_of(Record* record):
    return PyBytes_FromStringAndSize(key_ptr(record), key_size(record))


cdef struct Stamp:
    uint64_t clock, origin


cdef inline object stamp_from(uint64_t clock, uint64_t origin):
    return (<object>clock << 64) | origin


cdef void free_record(Record* record, list lazy_free):
    """Free a record and release its object. A large object with no other reference goes to `lazy_free` instead."""
    cdef ObjectRef stored
    if record.value_size == OBJECT:
        stored = object_ref_of(record)
        if stored.weight > LAZY_FREE_BYTES and lazy_free is not None and Py_REFCNT(stored.value) == 1:
            # Clients can overwrite strings faster than the steps free them.
            if len(lazy_free) < LAZY_FREE_MAX_COUNT or type(<object>stored.value) is not bytes:
                lazy_free.append(<object>stored.value)
        Py_XDECREF(stored.value)
    hc_free(record)


cdef int lazy_free_step(list lazy_free) except -1:
    """Free part of the last object in a lazy-free list."""
    cdef PyObject* text
    cdef Py_ssize_t size
    value = lazy_free.pop()
    if Py_REFCNT(<PyObject*>value) > 1 and type(value) is not TagIndex:
        # A snapshot has ended, and the value is still in use.
        return 0
    if type(value) in _LARGE or type(value) is LargeExpiringHash or type(value) is TagIndex:
        if value.shed(LAZY_FREE_STEP_COUNT):
            lazy_free.append(value)
        return 0
    if type(value) is not bytes:
        if free_step(value):
            lazy_free.append(value)
        return 0
    size = PyBytes_GET_SIZE(value) - LAZY_FREE_BYTES
    if size > 0:
        Py_INCREF(value)
        text = <PyObject*>value
        value = None
        text = hc_resize(text, size)
        lazy_free.append(<object>text)
        Py_XDECREF(text)
    return 0
