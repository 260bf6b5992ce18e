# Redis glob patterns. `hypercache.resp.glob` documents the syntax.

cdef enum:
    PATTERN_MAX_BYTES = 256


cdef inline bint is_between(char byte, char one, char other) noexcept nogil:
    return one <= byte <= other if one <= other else other <= byte <= one


cdef size_t step_of(Argument* pattern, size_t pos, char byte, bint* taken) noexcept nogil:
    """Match one byte against a pattern element other than a star. Store the result and return the element's end."""
    cdef const char* text = pattern.ptr
    cdef size_t end = pattern.size
    cdef bint negated, found = False
    if text[pos] == c"?":
        taken[0] = True
        return pos + 1
    if text[pos] != c"[":
        if text[pos] == c"\\" and pos + 1 < end:
            pos += 1
        taken[0] = text[pos] == byte
        return pos + 1
    pos += 1
    negated = pos < end and text[pos] == c"^"
    pos += negated
    while pos < end and text[pos] != c"]":
        if text[pos] == c"\\" and pos + 1 < end:
            found = found or text[pos + 1] == byte
            pos += 2
        elif pos + 2 < end and text[pos + 1] == c"-":
            found = found or is_between(byte, text[pos], text[pos + 2])
            pos += 3
        else:
            found = found or text[pos] == byte
            pos += 1
    taken[0] = found != negated
    return min(pos + 1, end)


cdef bint is_match(Argument* pattern, Argument* string) noexcept nogil:
    """Return whether a pattern matches a whole string. Only the last star is ever backtracked."""
    cdef size_t pos = 0, index = 0, begin = 0, next
    cdef size_t star = pattern.size + 1
    cdef bint taken = False
    if not string.size:
        return not pattern.size or (pattern.size == 1 and pattern.ptr[0] == c"*")
    while index < string.size:
        if pos < pattern.size:
            if pattern.ptr[pos] == c"*":
                pos += 1
                star, begin = pos, index
                continue
            next = step_of(pattern, pos, string.ptr[index], &taken)
            if taken:
                pos, index = next, index + 1
                continue
        if star > pattern.size:
            return False
        begin += 1
        pos, index = star, begin
    while pos < pattern.size and pattern.ptr[pos] == c"*":
        pos += 1
    return pos == pattern.size
