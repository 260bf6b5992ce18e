# Redis glob patterns. `hypercache.resp.glob` documents the syntax.

cdef enum:
    PATTERN_MAX_BYTES = 256


cdef inline bint is_between(char byte, char one, char other) noexcept nogil:
    return one <= byte <= other if one <= other else other <= byte <= one


cdef size_t step_of(Argument* pattern, size_t at, char byte, bint* taken) noexcept nogil:
    """Match one byte against a pattern element other than a star. Store the result and return the element's end."""
    cdef const char* text = pattern.ptr
    cdef size_t end = pattern.size
    cdef bint negated, found = False
    if text[at] == c"?":
        taken[0] = True
        return at + 1
    if text[at] != c"[":
        if text[at] == c"\\" and at + 1 < end:
            at += 1
        taken[0] = text[at] == byte
        return at + 1
    at += 1
    negated = at < end and text[at] == c"^"
    at += negated
    while at < end and text[at] != c"]":
        if text[at] == c"\\" and at + 1 < end:
            found = found or text[at + 1] == byte
            at += 2
        elif at + 2 < end and text[at + 1] == c"-":
            found = found or is_between(byte, text[at], text[at + 2])
            at += 3
        else:
            found = found or text[at] == byte
            at += 1
    taken[0] = found != negated
    return min(at + 1, end)


cdef bint is_match(Argument* pattern, Argument* text) noexcept nogil:
    """Return whether a pattern matches a whole string. Only the last star is ever backtracked."""
    cdef size_t at = 0, place = 0, begin = 0, next
    cdef size_t star = pattern.size + 1
    cdef bint taken = False
    if not text.size:
        return not pattern.size or (pattern.size == 1 and pattern.ptr[0] == c"*")
    while place < text.size:
        if at < pattern.size:
            if pattern.ptr[at] == c"*":
                at += 1
                star, begin = at, place
                continue
            next = step_of(pattern, at, text.ptr[place], &taken)
            if taken:
                at, place = next, place + 1
                continue
        if star > pattern.size:
            return False
        begin += 1
        at, place = star, begin
    while at < pattern.size and pattern.ptr[at] == c"*":
        at += 1
    return at == pattern.size
