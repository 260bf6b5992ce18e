# Conversion between packed values and the Python collection classes. `hypercache.values` is the Python equivalent.

cdef Py_ssize_t _STRING_BYTES = bytes_cost(b"")
cdef Py_ssize_t _HASH_BYTES = Hash().size
cdef Py_ssize_t _LIST_BYTES = List().size
cdef Py_ssize_t _SET_BYTES = Set().size
cdef Py_ssize_t _MEMBER_BYTES = Set((b"",)).size - Set().size
cdef Py_ssize_t _ZSET_BYTES = SortedSet().size
cdef Py_ssize_t _SCORED_BYTES = SortedSet(((b"", 0.0),)).size - SortedSet().size


cdef object unpacked(const char* ptr, size_t size):
    """Convert a packed value to a Python collection."""
    cdef PackedReader value
    cdef Argument string
    cdef Py_ssize_t length = 0, count
    cdef int code = ptr[0]
    cdef list rows = []
    if not LIST_CODE <= code <= HASH_CODE or not open_packed(ptr, size, code, &value):
        return decoded(Encoded(PyBytes_FromStringAndSize(ptr, size)))
    count = value.count
    if code == HASH_CODE:
        found = Hash.__new__(Hash)
        found.versions = None
        while value.count:
            next_string(&value, &string)
            length += string.size
            field = bytes_of(&string)
            next_string(&value, &string)
            length += string.size
            PyDict_SetItem(found, field, bytes_of(&string))
        found._fields = None
        found.size = _HASH_BYTES + count * _STRING_BYTES + length
        return found
    if code == ZSET_CODE:
        found = SortedSet.__new__(SortedSet)
        while value.count:
            next_string(&value, &string)
            length += string.size
            member, score = bytes_of(&string), next_score(&value)
            PyDict_SetItem(found, member, score)
            rows.append((score, member))
        found.order = Pairs(rows)
        found._members = None
        found.size = _ZSET_BYTES + count // 2 * _SCORED_BYTES + length
        return found
    while value.count:
        next_string(&value, &string)
        length += string.size
        rows.append(bytes_of(&string))
    if code == LIST_CODE:
        found = List.__new__(List)
        found.extend(rows)
        found.size = _LIST_BYTES + count * _STRING_BYTES + length
        return found
    found = Set.__new__(Set)
    found._rows = rows
    found._places = {each: index for index, each in enumerate(rows)}
    found._only_integers = None
    found.size = _SET_BYTES + count * _MEMBER_BYTES + length
    return found


cdef bint pack(object value, char* buffer, Argument* string) except -1:
    """Pack a Python collection into a buffer. Return False if it is too large or Python must encode it."""
    cdef PackedBuilder builder
    cdef PackedReader all
    cdef object kind = type(value), each, other
    cdef double score
    cdef int code
    if kind in _LARGE:
        return pack_large(value, buffer, string)
    if kind is Hash:
        code = HASH_CODE
    elif kind is List:
        code = LIST_CODE
    elif kind is Set:
        code = SET_CODE
    elif kind is SortedSet:
        code = ZSET_CODE
    else:
        return False
    if len(value) > <Py_ssize_t>COMPACT_MAX_COUNT:
        return False
    begin_empty(&builder, buffer)
    if code == HASH_CODE:
        for each, other in (<dict>value).items():
            if not append_bytes(&builder, each) or not append_bytes(&builder, other):
                return False
    elif code == ZSET_CODE:
        for other, each in value.order:
            score = other
            if not append_bytes(&builder, each, &score):
                return False
    else:
        for each in value._rows if code == SET_CODE else value:
            if not append_bytes(&builder, each):
                return False
        view(&builder, &all)
        if code == SET_CODE and value._only_integers is False and not has_non_integer(&all):
            return False
    finish(&builder, code, string)
    return True


cdef inline bint append_bytes(PackedBuilder* builder, bytes given, double* score=NULL) except -1:
    cdef Argument string
    string.ptr, string.size = PyBytes_AS_STRING(given), PyBytes_GET_SIZE(given)
    builder.count += 1 if score == NULL else 2
    return splice(builder, builder.size, 0, &string, score)
