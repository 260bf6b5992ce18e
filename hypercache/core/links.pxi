# Frames of other nodes: found, checked, and some of them seen to, without a step in Python.
#
# A link that is plain (no layer works on its frames) hands over what it reads, or has its socket served by the door. Whatever
# `PeerLine.take` does not take goes to Python in its place: other types, rarer extensions, damaged frames, what comes before the
# peer is a member. `hypercache.wire.decoder` and `hypercache.net.dispatch` are the specification.
#
# To have another type of message taken here:
# 1. Give its type a name in the enum below, and a branch in `PeerLine.is_taken` and in `PeerLine.take`.
# 2. The branch calls a function of one's own, `bint take_something(PeerLine line, Frame* frame) except -1`. It has the message's body
#    in `frame` and may answer with `line.answer`. It returns False where the message is for Python; then nothing may have been done.

cdef enum:
    COMMAND = 0x50
    COMMAND_REPLY = 0x51
    BASE = 1
    EXTENDED = 2
    # Flags of an extension.
    IS_NUMBERED = 0x01
    IS_REPLY = 0x02
    IS_STAMPED = 0x08
    # So much more than the rest of a frame is read with it.
    BESIDE_BYTES = 1 << 16


cdef struct Frame:
    uint8_t type
    # Of the extension: which fields it has, and these; what is not there is 0. Others than these have no frame that is taken here.
    uint8_t flags
    uint32_t exchange
    uint64_t hlc, origin
    # The message itself.
    const uint8_t* body
    size_t size
    # With header and extension.
    size_t length


@cython.final
cdef class PeerLine:
    """Takes what comes over a link to a member, or from a base peer.

    Args:
        link: the link, as `hypercache.net.taking.Taking` shows it.
        longest: by type, the longest payload, in bytes.
        extended: whether its frames are of version 0x02; of a base peer SETs alone are taken.
        sealed: verifies what the door has read, and has it fed here; None where there are no seals.
    """

    cdef object link, sealed
    # Makes a CommandReply; the answer to records that were taken, and its frame for a base peer.
    cdef object reply, success
    cdef bytes success_frame
    cdef uint8_t version
    # What a base peer's SETs go to, and by which name, until Python has had a say; None where it must be asked.
    cdef Table table
    cdef bytes store
    # Who has read what is being taken; None where that was Python.
    cdef Door door
    cdef uint32_t[256] longest
    cdef int64_t now_ms
    # Whether nothing was left to Python in this read.
    cdef bint calm
    # The beginning of a frame whose rest is to come, and how long it is whole.
    cdef char* held
    cdef size_t held_size, held_room, needed
    # Frames that are about to be sent.
    cdef Output out
    # By type, how many messages were taken in this read, and how many answers were made.
    cdef uint32_t[256] taken, answers

    def __cinit__(self, link, longest, bint extended=True, sealed=None):
        cdef int type
        self.version = EXTENDED if extended else BASE
        self.link, self.sealed = link, sealed
        self.reply, self.success, self.success_frame = link.REPLY, link.TAKEN, link.TAKEN.encode_frame()
        for type in range(256):
            self.longest[type] = min(<uint64_t>longest[type], <uint64_t>0xFFFFFFFF)

    def __dealloc__(self):
        free(self.held)
        free(self.out.at)

    def feed(self, bytes data not None, int64_t now_ms):
        """See to what was read.

        Args:
            data: the bytes.
            now_ms: when that was, Unix milliseconds.
        """
        self.receive(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data), now_ms)

    cdef int receive(self, const char* data, size_t size, int64_t now_ms) except -1:
        cdef size_t used
        cdef bint was_held = self.held_size > 0
        self.now_ms = now_ms
        self.calm = True
        if was_held:
            self.hold(data, size)
            data, size = self.held, self.held_size
        hears = self.link.hears()
        if not hears and not was_held:
            # A frame that Python has begun it gets whole, by header and rest, and no more: reads seldom end with a frame.
            for _ in range(2):
                used = self.link.lacking()
                if not 0 < used < size:
                    break
                self.calm = False
                self.link.receive(PyBytes_FromStringAndSize(data, used))
                data, size = data + used, size - used
                hears = self.link.hears()
        if not hears:
            self.held_size = self.needed = 0
            self.calm = False
            self.link.receive(PyBytes_FromStringAndSize(data, size))
            return 0
        if size < self.needed:
            self.link.note_unfinished(self.held_size, self.needed, progress=False)
            return 0
        self.needed = 0
        used = self.run(data, size)
        if was_held:
            self.held_size = size - used
            memmove(self.held, self.held + used, self.held_size)
            if not self.held_size:
                free(self.held)
                self.held = NULL
                self.held_room = 0
        elif used < size:
            self.hold(data + used, size - used)
        if was_held or self.held_size:
            self.link.note_unfinished(self.held_size, self.needed, progress=True)
        return 0

    cdef int hold(self, const char* data, size_t size) except -1:
        """Keep the beginning of a frame."""
        cdef size_t room
        cdef char* held
        if self.held_size + size > self.held_room:
            # Of a long frame no more is taken than comes.
            room = max(self.held_size + size, min(self.needed + BESIDE_BYTES, 2 * self.held_room))
            held = <char*>realloc(self.held, room)
            if held == NULL:
                raise MemoryError
            self.held, self.held_room = held, room
        memcpy(self.held + self.held_size, data, size)
        self.held_size += size
        return 0

    cdef size_t run(self, const char* data, size_t size) except? 0xFFFFFFFF:
        """See to all whole frames; return where the first begins whose rest is to come."""
        cdef Frame frame
        cdef size_t at = 0, begin
        cdef int status = WHOLE
        cdef int64_t since_ns = monotonic_ns()
        cdef int taken = 0
        while at < size:
            begin = at
            if self.table is None and self.link.peer.ended:
                return size
            status = self.read(data + at, size - at, &frame)
            if status == WHOLE and self.is_taken(frame.type) and self.take(&frame):
                self.taken[frame.type] += 1
                taken += 1
                at += frame.length
                continue
            if status == MORE and self.is_taken(frame.type):
                self.needed = frame.length
                break
            # What is for others goes there together.
            while status == WHOLE:
                at += frame.length
                if at == size:
                    break
                status = self.read(data + at, size - at, &frame)
                if status != ODD and self.is_taken(frame.type):
                    break
            if status == ODD or (status == MORE and not self.is_taken(frame.type)):
                at = size
            self.settle(taken, since_ns)
            taken = 0
            self.calm = False
            self.link.receive(PyBytes_FromStringAndSize(data + begin, at - begin))
            since_ns = monotonic_ns()
            if at < size and not self.link.hears():
                # Python does not wait for the end of it.
                self.link.receive(PyBytes_FromStringAndSize(data + at, size - at))
                return size
        self.settle(taken, since_ns)
        return at

    cdef int read(self, const char* data, size_t size, Frame* frame) except -2:
        """Look at the frame that begins there; return whether it is `WHOLE`, `MORE` is to come, or it is `ODD`: its type is known but there."""
        cdef const uint8_t* at = <const uint8_t*>data
        cdef size_t length, head
        if size < FRAME_HEAD_BYTES or hc_u32(at) != MAGIC or at[4] != self.version:
            return ODD
        frame.type = at[5]
        length = hc_u32(at + 6)
        if not length or length > self.longest[frame.type]:
            return ODD
        frame.length = FRAME_HEAD_BYTES + length
        if size < frame.length:
            return MORE
        if not self.is_taken(frame.type):
            # Python looks at the rest.
            return WHOLE
        if crc32_of(at + FRAME_HEAD_BYTES, length) != hc_u32(at + 10):
            return ODD
        at += FRAME_HEAD_BYTES
        head = self.version == EXTENDED
        frame.flags = at[0] if head else 0
        frame.exchange = 0
        frame.hlc = frame.origin = 0
        if frame.flags & IS_NUMBERED:
            if length < head + 4:
                return ODD
            frame.exchange = hc_u32(at + head)
            head += 4
        if frame.flags & IS_STAMPED:
            if length < head + 16:
                return ODD
            frame.hlc, frame.origin = hc_u64(at + head), hc_u64(at + head + 8)
            head += 16
        frame.body = at + head
        frame.size = length - head
        return WHOLE

    cdef inline bint is_taken(self, uint8_t type) noexcept:
        return type == REPLICATE_DATA or (self.version == EXTENDED and (type == COMMAND or type == COMMAND_REPLY or type == RECORDS_TAKEN))

    cdef bint take(self, Frame* frame) except -1:
        """See to a message; False where that is for Python, and nothing was done."""
        if self.version == BASE:
            return take_base_set(self, frame)
        if frame.flags & ~(IS_NUMBERED | IS_REPLY | IS_STAMPED):
            return False
        if frame.type == COMMAND:
            return take_command(self, frame)
        if frame.type == COMMAND_REPLY:
            return take_command_reply(self, frame)
        if frame.type == REPLICATE_DATA:
            return take_replicate_data(self, frame)
        if frame.type == RECORDS_TAKEN:
            return take_records_taken(self, frame)
        return False

    cdef int note_change(self, Table table) except -1:
        """Have others hear of what a message has changed in a table, if they want to."""
        if not (table.dirty or table.received or table.lapsed):
            return 0
        if self.door is not None:
            return self.door.note_change(table, self.link)
        # The answers leave with what that makes.
        self.calm = False
        self.link.changed()
        return 0

    cdef int settle(self, int taken, int64_t since_ns) except -1:
        """Send the answers to what was taken, and count it."""
        cdef int type
        cdef double each
        if self.table is not None:
            table, self.table = self.table, None
            self.note_change(table)
        self.send(self.calm)
        if taken:
            each = <double>(monotonic_ns() - since_ns) / taken / 1e9
            for type in range(256):
                if self.taken[type]:
                    self.link.took(type, self.taken[type], each)
                    self.taken[type] = 0
                if self.answers[type]:
                    self.link.sent(type, self.answers[type])
                    self.answers[type] = 0
        return 0

    cdef int send(self, bint at_once) except -1:
        if self.out.size:
            frames = PyBytes_FromStringAndSize(self.out.at, self.out.size)
            self.out.size = 0
            self.link.outgoing.put_made(frames, at_once=at_once)
        return 0

    cdef int answer(self, uint8_t type, uint32_t exchange, const char* body, size_t size) except -1:
        """Answer a request with a message of a type; the peer takes so long a one."""
        memcpy(self.begin(type, IS_NUMBERED | IS_REPLY, exchange, size), body, size)
        self.end(size)
        self.answers[type] += 1
        return 0

    cdef uint8_t* begin(self, uint8_t type, uint8_t flags, uint32_t exchange, size_t size) except NULL:
        """Begin a frame; return where its message is to be written, which has so many bytes."""
        cdef uint8_t* at = <uint8_t*>room_in(&self.out, FRAME_HEAD_BYTES + NUMBERED_BYTES + size)
        hc_put32(at, MAGIC)
        at[4], at[5] = EXTENDED, type
        hc_put32(at + 6, <uint32_t>(NUMBERED_BYTES + size))
        at[FRAME_HEAD_BYTES] = flags
        hc_put32(at + FRAME_HEAD_BYTES + 1, exchange)
        return at + FRAME_HEAD_BYTES + NUMBERED_BYTES

    cdef int end(self, size_t size) except -1:
        """End the frame that was begun last."""
        cdef uint8_t* at = <uint8_t*>self.out.at + self.out.size
        hc_put32(at + 10, <uint32_t>crc32_of(at + FRAME_HEAD_BYTES, NUMBERED_BYTES + size))
        self.out.size += FRAME_HEAD_BYTES + NUMBERED_BYTES + size
        return 0

    def ask(self, uint32_t exchange, Bundle bundle not None):
        """Send commands as a request of that number: now, or with the changes that Python tells the peer at the end of this turn."""
        cdef bytes store = bundle.store.encode()
        cdef size_t head = PyBytes_GET_SIZE(store), size = 3 + head + bundle.out.size
        cdef uint8_t* at = self.begin(COMMAND, IS_NUMBERED, exchange, size)
        at[0], at[1], at[2] = <uint8_t>head, <uint8_t>bundle.resp, 0
        memcpy(at + 3, PyBytes_AS_STRING(store), head)
        memcpy(at + 3 + head, bundle.out.at, bundle.out.size)
        self.end(size)
        self.send(bundle.post.ends_round or not bundle.writes)


cdef bint take_command(PeerLine line, Frame* frame) except -1:
    """Run commands of another node's clients, and answer with their replies (`hypercache.routing.command_handler`)."""
    cdef const uint8_t* at = frame.body
    cdef Engine engine
    cdef Output out
    cdef size_t head
    # Length of the store's name, version of the protocol, flags.
    if frame.flags != IS_NUMBERED or frame.size < 3 or at[2]:
        return False
    head = 3 + at[0]
    if head > frame.size:
        return False
    desk = line.link.desk_for(COMMAND, PyBytes_FromStringAndSize(<const char*>at + 3, at[0]), at[1])
    if desk is None:
        return False
    engine = <Engine?>desk.engine
    out = engine.core.take_output()
    try:
        engine.look_again()
        engine.run_through(<const char*>at + head, frame.size - head, line.now_ms, &out)
        if engine.long_texts is None and not engine.stalled and out.size + NUMBERED_BYTES <= line.longest[COMMAND_REPLY]:
            line.answer(COMMAND_REPLY, frame.exchange, out.at, out.size)
            desk.served(out.size)
            line.note_change(engine.table)
        else:
            # Its answer may be there at once, and leaves behind those before.
            line.calm = False
            line.send(False)
            pieces = engine.pieces_of(&out) if engine.long_texts is not None else [PyBytes_FromStringAndSize(out.at, out.size)]
            line.link.answer(desk.answer(b"".join(pieces)), COMMAND, frame.exchange)
            desk.handler.changed()
    except Exception:
        # A command's bug is its own; the peer hears that there was one.
        line.send(False)
        line.link.answer(None, COMMAND, frame.exchange)
    finally:
        engine.long_texts = None
        engine.core.give_back(&out)
    return True


cdef bint take_command_reply(PeerLine line, Frame* frame) except -1:
    """Give replies to who waits for them."""
    if frame.flags != IS_NUMBERED | IS_REPLY:
        return False
    return line.link.exchanges.answer(frame.exchange, line.reply(PyBytes_FromStringAndSize(<const char*>frame.body, frame.size)))
