# Frames of other nodes: found, checked, and some of them seen to, without a step in Python.
#
# A link that is plain (no layer works on its frames) hands over what it reads, or has its socket served by the door. Whatever
# `PeerLine.take` does not take goes to Python in its place: other types, rarer extensions, damaged frames, what comes before the
# peer is a member. `hypercache.wire.decoder` and `hypercache.net.peers.dispatcher` are the specification.
#
# To have another type of message taken here:
# 1. Give its type a name in the enum of `sending.pxi`, and a branch in `PeerLine.is_taken` and in `PeerLine.take`.
# 2. The branch calls a function of one's own, `bint take_something(PeerLine line, Frame* frame) except -1`. It has the message's body
#    in `frame` and may answer as a `Sender`. It returns False where the message is for Python; then nothing may have been done.

from hypercache.limits import LARGE_REPLY_BYTES

cdef enum:
    # So much more than the rest of a frame is read with it.
    BESIDE_BYTES = 1 << 16

cdef size_t LARGE_REPLIES_BYTES = LARGE_REPLY_BYTES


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
cdef class PeerLine(Sender):
    """Takes what comes over a link to a member, or from a base peer, of which SETs alone are taken.

    Args:
        link: the link, as `hypercache.net.peers.fast_path.Taking` shows it.
    """

    cdef object answering, unsealer, handler_for
    cdef dict layouts
    # Makes a CommandReply; the answer to records that were taken, and its frame for a base peer.
    cdef object reply, success
    cdef bytes success_frame
    cdef uint8_t version
    # What a base peer's SETs go to, and by which name, until Python has had a say; None where it must be asked.
    cdef Table table
    cdef bytes store
    # What has run the last commands, and where the last records went; None where Python must be asked.
    cdef Desk desk
    cdef Target target
    # Who has read what is being taken; None where that was Python.
    cdef Door door
    # By type, the longest payload that is taken.
    cdef uint32_t[256] longest
    # When it was read: Unix milliseconds, and by the reactor's clock.
    cdef int64_t now_ms
    cdef double now
    # Whether nothing was left to Python: in this read, and since the link last said that frames may be taken.
    cdef bint calm, is_heard
    # The beginning of a frame whose rest is to come, and how long it is whole.
    cdef char* held
    cdef size_t held_size, held_room, needed
    # The messages that were taken last and are not counted yet: their type, how many they are, and when the first was begun.
    cdef uint8_t taken_type
    cdef int taken_count
    cdef int64_t since_ns

    def __cinit__(self, link):
        cdef int type
        self.version = EXTENDED if self.peer.extended else BASE
        self.answering, self.unsealer, self.handler_for = link.answering, self.peer.unsealer, self.peer.factory.router.handler_for
        self.layouts = {}
        self.reply, self.success, self.success_frame = link.REPLY, link.TAKEN, link.TAKEN.encode_frame()
        for type, most in enumerate(self.peer.decoder.limits):
            self.longest[type] = min(<uint64_t>most, <uint64_t>0xFFFFFFFF)

    def __dealloc__(self):
        free(self.held)

    def feed(self, bytes data not None, int64_t now_ms):
        """See to what was read.

        Args:
            data: the bytes.
            now_ms: when that was, Unix milliseconds.
        """
        self.receive(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data), now_ms)

    cdef int receive_sealed(self, char* data, size_t size, int64_t now_ms) except -1:
        """See to what the door has read, where it must be verified first."""
        cdef size_t verified, at = open_seals(self.unsealer, data, size, &verified)
        if verified:
            self.receive(data, verified, now_ms)
        if at < size:
            self.peer.dataReceived(PyBytes_FromStringAndSize(data + at, size - at))
            self.calm = False
        return 0

    cdef bint hears(self) except -1:
        """Take note that something was read; return whether its frames may be taken."""
        self.now = self.peer.last_heard = self.seconds()
        if self.is_heard and self.peer.member and self.peer.usable and not self.peer.ended:
            return True
        hears = self.link.hears()
        self.is_heard = hears and self.version == EXTENDED
        return hears

    cdef int leave(self, const char* data, size_t size) except -1:
        """Have Python see to some bytes."""
        self.calm = self.is_heard = False
        self.peer.receive(PyBytes_FromStringAndSize(data, size))
        return 0

    cdef int receive(self, const char* data, size_t size, int64_t now_ms) except -1:
        cdef size_t used
        cdef bint was_held = self.held_size > 0
        self.now_ms = now_ms
        self.calm = True
        if was_held:
            self.hold(data, size)
            data, size = self.held, self.held_size
        hears = self.hears()
        if not hears and not was_held:
            # A frame that Python has begun it gets whole, by header and rest, and no more: reads seldom end with a frame.
            for _ in range(2):
                used = self.link.lacking()
                if not 0 < used < size:
                    break
                self.leave(data, used)
                data, size = data + used, size - used
                hears = self.hears()
        if not hears:
            self.held_size = self.needed = 0
            return self.leave(data, size)
        if size < self.needed:
            self.peer.note_unfinished(self.held_size, self.needed, progress=False)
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
            self.peer.note_unfinished(self.held_size, self.needed, progress=True)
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
        self.since_ns = monotonic_ns()
        while at < size:
            begin = at
            if at and self.table is None and self.peer.ended:
                self.count_taken()
                return size
            status = self.read(data + at, size - at, &frame)
            if status == WHOLE and frame.type != self.taken_type:
                self.count_taken()
                self.taken_type = frame.type
            if status == WHOLE and self.is_taken(frame.type) and self.take(&frame):
                self.taken_count += 1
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
            self.settle()
            self.leave(data + begin, at - begin)
            self.since_ns = monotonic_ns()
            if at < size and not self.hears():
                # Python does not wait for the end of it.
                self.leave(data + at, size - at)
                return size
        self.settle()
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
        if self.version == BASE:
            return type == REPLICATE_DATA
        return type in (COMMAND, COMMAND_REPLY, REPLICATE_DATA, RECORDS_TAKEN) or is_raft_request(type) or is_raft_answer(type)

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
        return take_raft_request(self, frame) if is_raft_request(frame.type) else take_raft_answer(self, frame)

    cdef int tell(self, sink, uint32_t number, answer) except -1:
        """Give an answer to who waits for it."""
        try:
            sink(number, answer)
        except Exception:
            self.link.sink_failed()
        return 0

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

    cdef int settle(self) except -1:
        """Send the answers to what was taken, and count it."""
        if self.table is not None:
            table, self.table = self.table, None
            self.note_change(table)
        self.send(self.calm)
        return self.count_taken()

    cdef int count_taken(self) except -1:
        cdef int64_t now
        if not self.taken_count:
            return 0
        now = monotonic_ns()
        meter = self.meter(self.taken_type)
        meter.received += self.taken_count
        if not is_raft_request(self.taken_type):
            # Those are timed until they are answered.
            (<Durations?>meter.handling).note(<double>(now - self.since_ns) / self.taken_count / 1e9, self.taken_count)
        if self.version == BASE:
            self.meter(REPLICATE_RESPONSE).sent += self.taken_count
        self.taken_count, self.since_ns = 0, now
        return 0


cdef inline bint is_named(bytes name, const uint8_t* at, size_t size) noexcept:
    return <size_t>PyBytes_GET_SIZE(name) == size and not memcmp(PyBytes_AS_STRING(name), at, size)


@cython.final
cdef class Desk:
    """What runs the commands of a link, from one message to the next while these are alike."""

    cdef object desk, room, departures
    cdef Engine engine
    cdef bytes store
    cdef uint8_t resp

    cdef bint serves(self, PeerLine line, const uint8_t* head) except -1:
        """Say whether it is what `CommandHandler.desk_for` would return for a message."""
        if self.resp != head[1] or not is_named(self.store, head + 3, head[0]) or not self.engine.table.direct:
            return False
        if self.engine.core.keyspace.stores.get(self.engine.store.name) is not self.engine.store:
            return False
        return not (self.room.is_in_use or self.departures.waiting_bytes) and line.outgoing.writable


cdef Desk desk_for(PeerLine line, const uint8_t* head):
    """Return what runs the commands of a message; None where that is for Python."""
    cdef Desk desk = line.desk
    line.desk = None
    if desk is not None:
        if desk.serves(line, head):
            return desk
        desk.desk.served(0)
    handler, store = line.handler_for(COMMAND), PyBytes_FromStringAndSize(<const char*>head + 3, head[0])
    found = handler.desk_for(line.peer, store, head[1]) if isinstance(handler, CommandFastPath) else None
    if found is None:
        return None
    desk = Desk()
    desk.desk, desk.engine, desk.store, desk.resp = found, found.engine, store, head[1]
    desk.room, desk.departures = handler.room, line.peer.departures
    desk.engine.look_again()
    return desk


cdef bint take_command(PeerLine line, Frame* frame) except -1:
    """Run commands of another node's clients, and answer with their replies (`hypercache.routing.command_handler`)."""
    cdef const uint8_t* at = frame.body
    cdef Desk desk
    cdef Engine engine
    cdef Output out
    cdef size_t head
    # Length of the store's name, version of the protocol, flags.
    if frame.flags != IS_NUMBERED or frame.size < 3 or at[2]:
        return False
    head = 3 + at[0]
    desk = desk_for(line, at) if head <= frame.size else None
    if desk is None:
        return False
    engine = desk.engine
    out = engine.core.take_output()
    try:
        engine.run_through(<const char*>at + head, frame.size - head, line.now_ms, &out)
        if line.door is not None:
            line.door.mind_calls(engine.core)
        if engine.long_texts is None and not engine.stalled and out.size + NUMBERED_BYTES <= line.carried[COMMAND_REPLY]:
            line.begin(COMMAND_REPLY, IS_NUMBERED | IS_REPLY, frame.exchange)
            add(&line.out, out.at, out.size)
            line.end()
            if out.size > LARGE_REPLIES_BYTES or engine.closing or engine.held_size or engine.arriving is not None:
                desk.desk.served(out.size)
            else:
                line.desk = desk
            line.note_change(engine.table)
        else:
            # Its answer may be there at once, and leaves behind those before.
            line.calm = False
            line.send(False)
            pieces = engine.pieces_of(&out) if engine.long_texts is not None else [PyBytes_FromStringAndSize(out.at, out.size)]
            line.link.answer(desk.desk.answer(b"".join(pieces)), COMMAND, frame.exchange)
            desk.desk.handler.changed()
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
    sink = line.sink_of(frame.exchange, COMMAND_REPLY, line.now) if frame.flags == IS_NUMBERED | IS_REPLY else None
    if sink is None:
        return False
    replies = PyBytes_FromStringAndSize(<const char*>frame.body, frame.size)
    line.tell(sink, frame.exchange, replies if type(sink) is Bundle else line.reply(replies))
    return True
