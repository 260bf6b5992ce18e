# Message codec driven by the message declarations (`hypercache.wire.kinds`), including those of plug-ins.
#
# `hypercache.wire.codegen` is the Python equivalent. Invalid or unusual input falls back to it, and it reports the error.

cdef extern from "Python.h":
    object PyInstanceMethod_New(object function)
    const char* PyUnicode_AsUTF8AndSize(object text, Py_ssize_t* size) except NULL
    object PyUnicode_DecodeUTF8(const char* text, Py_ssize_t size, const char* errors)

cdef enum:
    NUMBER_PART, FLAG_PART, RESERVED_PART, FIXED_PART, ANNOUNCING_PART
    BLOB_PART, TEXT_PART, SHORT_TEXT_PART, REST_PART, ENTRIES_PART

cdef enum:
    # Python makes fewer copies of a longer field.
    LONG_FIELD_BYTES = 1 << 16
    PARTS_MAX_COUNT = 64
    MESSAGE_FIRST_BYTES = 1000
    # The size of an extension with a request number and a timeout.
    TIMED_BYTES = 12

# The length of the tagged fields, and the tag and the length of a timeout.
cdef const char* TIMEOUT_TAG = b"\x06\x07\x04"

cdef dict _PART_KINDS = {
    "Number": NUMBER_PART, "Flag": FLAG_PART, "Reserved": RESERVED_PART, "Fixed": FIXED_PART, "Length": ANNOUNCING_PART,
    "Count": ANNOUNCING_PART, "Blob": BLOB_PART, "Text": TEXT_PART, "ShortText": SHORT_TEXT_PART, "Rest": REST_PART,
    "Entries": ENTRIES_PART,
}


cdef struct LayoutField:
    int kind
    size_t size
    # For a fixed-size field, its offset. Otherwise the index of the field that holds its length or count.
    size_t offset


@cython.final
cdef class Layout:
    """Codec for one message or entry class. Raises ValueError if only Python supports the declaration.

    Args:
        make: the class.
        parts: its fields, without a trailing flag.
        trails: whether it has a trailing flag; Python then handles its version 0x02 frames.
        entries: returns the layout of an entry class, or None.
        in_python: the Python fallbacks by function name, and the class `More`.
        decode_map: for a message that has only named fields, decodes its whole body. The layout then encodes nothing.
            For the messages that are sent by name, it is a dict of such functions by the bytes of the name.
    """

    cdef object make, decode_map, last_more
    cdef uint32_t last_timeout_ms
    cdef dict in_python
    cdef int type, count
    cdef bint trails
    cdef size_t fixed_bytes
    cdef LayoutField[PARTS_MAX_COUNT] parts
    cdef list names, entries

    def __cinit__(self, make, parts, bint trails, entries, dict in_python, decode_map=None):
        cdef LayoutField* part
        cdef dict announced = {}
        if len(parts) > PARTS_MAX_COUNT or any([type(each).__name__ not in _PART_KINDS for each in parts]):
            raise ValueError("too many fields, or a field of an unsupported kind")
        self.make, self.type, self.in_python = make, make.TYPE, dict(in_python)
        self.trails, self.decode_map = trails, decode_map
        self.names = [intern(each.name) for each in parts]
        self.entries = [None] * len(parts)
        for each in parts:
            part = &self.parts[self.count]
            part.kind = _PART_KINDS[type(each).__name__]
            if part.kind <= ANNOUNCING_PART:
                part.size = 1 if part.kind == FLAG_PART else each.size
                part.offset = self.fixed_bytes
                self.fixed_bytes += part.size
            if part.kind == ANNOUNCING_PART:
                announced[each.of] = self.count
            elif part.kind in (BLOB_PART, TEXT_PART, ENTRIES_PART):
                part.offset = announced[each.name]
            if part.kind == ENTRIES_PART:
                self.entries[self.count] = entries(each.entry)
                if self.entries[self.count] is None:
                    raise ValueError("the entry class has no compiled layout")
            self.count += 1

    @staticmethod
    def method(function):
        """Wrap a function so that it binds as a method of a message class."""
        return PyInstanceMethod_New(function)

    # Encoding

    def encode_payload(self, message):
        """Return the payload of a message."""
        payload = self.encoded(message, 0)
        return self.in_python["encode_payload"](message) if payload is None else payload

    def encode_frame(self, message):
        """Return a complete version 0x01 frame."""
        frame = self.encoded(message, FRAME_HEAD_BYTES)
        return self.in_python["encode_frame"](message) if frame is None else frame

    cdef bytes encoded(self, message, size_t head):
        """Return the payload, preceded by a frame header if `head` is not 0. Return None to fall back to Python."""
        # 1 kB is faster to allocate than the initial size of a reply buffer.
        cdef OutputBuffer out = OutputBuffer(<char*>malloc(MESSAGE_FIRST_BYTES), head, MESSAGE_FIRST_BYTES)
        cdef uint8_t* frame
        if out.ptr == NULL:
            raise MemoryError
        try:
            if not self.write(message, &out) or out.size >> 32:
                return None
            if head:
                frame = <uint8_t*>out.ptr
                hc_put32(frame, MAGIC)
                frame[4], frame[5] = BASE, <uint8_t>self.type
                hc_put32(frame + 6, <uint32_t>(out.size - head))
                hc_put32(frame + 10, <uint32_t>crc32_of(frame + head, out.size - head))
            return PyBytes_FromStringAndSize(out.ptr, out.size)
        finally:
            free(out.ptr)

    cdef bint write(self, message, OutputBuffer* out) except -1:
        """Append a message. Return False to fall back to Python."""
        cdef size_t begin = out.size
        cdef LayoutField* part
        cdef int i
        cdef const char* text
        cdef Py_ssize_t size
        if self.decode_map is not None:
            return False
        memset(reserve(out, self.fixed_bytes), 0, self.fixed_bytes)
        out.size += self.fixed_bytes
        for i in range(self.count):
            part = &self.parts[i]
            if part.kind == RESERVED_PART or part.kind == ANNOUNCING_PART:
                continue
            value = getattr(message, self.names[i])
            if part.kind == FLAG_PART:
                out.ptr[begin + part.offset] = 1 if value else 0
                continue
            if part.kind == NUMBER_PART:
                if not isinstance(value, int):
                    return False
                try:
                    if not put_part(out.ptr + begin, part, <uint64_t>value):
                        return False
                except OverflowError:
                    return False
                continue
            if part.kind == ENTRIES_PART:
                if type(value) is not tuple or not (<Layout>self.entries[i]).write_all(<tuple>value, out):
                    return False
                size = len(<tuple>value)
            else:
                if part.kind == TEXT_PART or part.kind == SHORT_TEXT_PART:
                    if not isinstance(value, str):
                        return False
                    text = PyUnicode_AsUTF8AndSize(value, &size)
                elif isinstance(value, bytes):
                    text, size = PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value)
                else:
                    return False
                if size > (255 if part.kind == SHORT_TEXT_PART else LONG_FIELD_BYTES):
                    return False
                if part.kind == FIXED_PART:
                    if <size_t>size != part.size:
                        return False
                    memcpy(out.ptr + begin + part.offset, text, size)
                    continue
                if part.kind == SHORT_TEXT_PART:
                    reserve(out, 1)[0] = <char>size
                    out.size += 1
                add(out, text, size)
            if (
                part.kind != SHORT_TEXT_PART
                and part.kind != REST_PART
                and not put_part(out.ptr + begin, &self.parts[part.offset], size)
            ):
                return False
        return True

    cdef bint write_all(self, tuple entries, OutputBuffer* out) except -1:
        for entry in entries:
            if type(entry) is not self.make or not self.write(entry, out):
                return False
        return True

    # Decoding

    def read_entry(self, data, Py_ssize_t pos):
        """Return the entry at an offset, and its end."""
        cdef size_t end = pos
        if type(data) is bytes and 0 <= pos <= PyBytes_GET_SIZE(data):
            entry = self.read(<const uint8_t*>PyBytes_AS_STRING(data), &end, PyBytes_GET_SIZE(data))
            if entry is not None:
                return entry, end
        return self.in_python["read_entry"](data, pos)

    def decode_payload(self, payload):
        """Decode a payload into a message."""
        cdef size_t pos = 0
        if type(payload) is bytes:
            message = self.read(<const uint8_t*>PyBytes_AS_STRING(payload), &pos, PyBytes_GET_SIZE(payload))
            if message is not None:
                return message
        return self.in_python["decode_payload"](payload)

    cdef object read(self, const uint8_t* data, size_t* cursor, size_t end):
        """Decode the message at the cursor and advance it. Return None if the bytes are invalid or incomplete."""
        cdef const uint8_t* fixed = data + cursor[0]
        cdef list fields = [], entries
        cdef LayoutField* part
        cdef uint64_t size, _
        cdef int i
        if self.decode_map is not None:
            try:
                return self.read_map(fixed, end - cursor[0])
            except Exception:
                return None
        if end - cursor[0] < self.fixed_bytes:
            return None
        cursor[0] += self.fixed_bytes
        for i in range(self.count):
            part = &self.parts[i]
            if part.kind == NUMBER_PART:
                fields.append(number_of_part(fixed, part))
            elif part.kind == FLAG_PART:
                fields.append(fixed[part.offset] != 0)
            elif part.kind == FIXED_PART:
                fields.append(PyBytes_FromStringAndSize(<const char*>fixed + part.offset, part.size))
            elif part.kind == ENTRIES_PART:
                entries = []
                for _ in range(number_of_part(fixed, &self.parts[part.offset])):
                    entry = (<Layout>self.entries[i]).read(data, cursor, end)
                    if entry is None:
                        return None
                    entries.append(entry)
                fields.append(tuple(entries))
            elif part.kind > ANNOUNCING_PART:
                if part.kind == REST_PART:
                    size = end - cursor[0]
                elif part.kind != SHORT_TEXT_PART:
                    size = number_of_part(fixed, &self.parts[part.offset])
                elif cursor[0] < end:
                    size = data[cursor[0]]
                    cursor[0] += 1
                else:
                    return None
                if size > end - cursor[0]:
                    return None
                if part.kind == BLOB_PART or part.kind == REST_PART:
                    fields.append(PyBytes_FromStringAndSize(<const char*>data + cursor[0], size))
                else:
                    try:
                        fields.append(PyUnicode_DecodeUTF8(<const char*>data + cursor[0], size, NULL))
                    except UnicodeDecodeError:
                        return None
                cursor[0] += size
        return self.make(*fields)

    cdef object read_map(self, const uint8_t* body, size_t size):
        """Decode a body that has only named fields. Return None, or raise, if it is invalid."""
        cdef size_t name_size = 0
        decode = self.decode_map
        if type(decode) is dict:
            if not size or body[0] >= size:
                return None
            name_size = 1 + body[0]
            decode = (<dict>decode)[PyBytes_FromStringAndSize(<const char*>body, name_size)]
        return decode(PyBytes_FromStringAndSize(<const char*>body + name_size, size - name_size))

    cdef object read_extended(self, const uint8_t* payload, size_t size, extended, extension):
        """Decode a version 0x02 payload with a request number, and a stamp, a timeout or neither. Return None for any other."""
        cdef size_t pos = NUMBERED_BYTES
        if size < NUMBERED_BYTES or self.trails:
            return None
        if payload[0] == IS_NUMBERED or payload[0] == IS_NUMBERED | IS_REPLY:
            head = extension(hc_u32(payload + 1), payload[0] != IS_NUMBERED)
        elif payload[0] == IS_NUMBERED | IS_STAMPED and size >= pos + 16:
            head = extension(hc_u32(payload + 1), False, 0, stamp_from(hc_u64(payload + pos), hc_u64(payload + pos + 8)))
            pos += 16
        elif payload[0] == IS_NUMBERED | HAS_TAGGED_FIELDS and size >= TIMED_BYTES and not memcmp(payload + pos, TIMEOUT_TAG, 3):
            head = extension(hc_u32(payload + 1), False, 0, 0, None, None, False, self.more_with(hc_u32(payload + pos + 3)))
            pos = TIMED_BYTES
        else:
            return None
        message = self.read(payload, &pos, size)
        return None if message is None else extended(message, head, size)

    cdef object more_with(self, uint32_t timeout_ms):
        """Return the tagged fields that have only a timeout. Most requests have the timeout of the previous one."""
        if self.last_more is None or timeout_ms != self.last_timeout_ms:
            self.last_more, self.last_timeout_ms = self.in_python["More"](timeout=timeout_ms), timeout_ms
        return self.last_more

    # Batches of frames

    def scan(self, bytes data not None, size_t pos, size_t limit, append, extended=None, extension=None):
        """Decode consecutive valid frames of this type with payloads up to `limit`. Return the offset of the first other frame.

        Each result is passed to ``append``. The frames are version 0x02 if the event and extension classes are given, otherwise
        0x01.
        """
        cdef size_t end = PyBytes_GET_SIZE(data), length, cursor
        cdef const uint8_t* frame
        while pos <= end and end - pos >= FRAME_HEAD_BYTES:
            frame = <const uint8_t*>PyBytes_AS_STRING(data) + pos
            length = hc_u32(frame + 6)
            if hc_u32(frame) != MAGIC or frame[4] != (BASE if extended is None else EXTENDED) or frame[5] != self.type:
                break
            if (
                length > limit
                or length > end - pos - FRAME_HEAD_BYTES
                or crc32_of(frame + FRAME_HEAD_BYTES, length) != hc_u32(frame + 10)
            ):
                break
            cursor = 0
            if extended is None:
                found = self.read(frame + FRAME_HEAD_BYTES, &cursor, length)
            else:
                found = self.read_extended(frame + FRAME_HEAD_BYTES, length, extended, extension)
            if found is None:
                break
            append(found)
            pos += FRAME_HEAD_BYTES + length
        return pos

    def open_run(self, list frames not None, Py_ssize_t pos, append, extended, extension):
        """Like `scan`, for version 0x02 (type, payload) pairs from the frame layers. Return the index of the first other frame."""
        while 0 <= pos < len(frames) and type(frames[pos]) is tuple:
            kind, payload = <tuple>frames[pos]
            if kind != self.type or type(payload) is not bytes:
                break
            found = self.read_extended(<const uint8_t*>PyBytes_AS_STRING(payload), PyBytes_GET_SIZE(payload), extended, extension)
            if found is None:
                break
            append(found)
            pos += 1
        return pos


cdef inline bint put_part(char* fixed, LayoutField* part, uint64_t number) noexcept nogil:
    """Write a number into a fixed-size field. Return False if it does not fit."""
    cdef size_t i
    for i in range(part.size):
        fixed[part.offset + part.size - 1 - i] = <char>number
        number >>= 8
    return not number


cdef inline uint64_t number_of_part(const uint8_t* fixed, LayoutField* part) noexcept nogil:
    cdef uint64_t number = 0
    cdef size_t i
    for i in range(part.size):
        number = number << 8 | fixed[part.offset + i]
    return number
