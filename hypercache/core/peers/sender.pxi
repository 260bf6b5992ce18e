# Frames for another node: made, numbered, counted and written without a step in Python.
#
# What is asked stands among the link's exchanges like any request, so deadlines, errors and a lost link are Python's. Frames go
# straight to the socket while nothing waits before them, else into the link's queue. `hypercache.net.peers.sender`,
# `hypercache.net.peers.pending_requests` and `hypercache.net.peers.write_queue` are the specification.

from hypercache.limits import REQUESTS_MAX_COUNT

cdef enum:
    BASE = 1
    EXTENDED = 2
    # Flags of an extension.
    IS_NUMBERED = 0x01
    IS_REPLY = 0x02
    IS_STAMPED = 0x08
    APPEND_ENTRIES = 0x12
    APPEND_RESPONSE = 0x13
    PROPOSE = 0x19
    PROPOSE_RESPONSE = 0x1A
    READ_INDEX = 0x1B
    READ_INDEX_RESPONSE = 0x1C
    REPLICATE_DATA = 0x20
    REPLICATE_RESPONSE = 0x21
    RECORDS_TAKEN = 0x25
    COMMAND = 0x50
    COMMAND_REPLY = 0x51
    GENERIC_ERROR = 0xFF

cdef Py_ssize_t AWAITED_MAX_COUNT = REQUESTS_MAX_COUNT


cdef class Sender:
    """The sending half of a link; `PeerLine` has the arguments."""

    cdef object link, peer, outgoing, exchanges, numbers, transport, sealer
    # Return the time, and an entry among the exchanges.
    cdef object seconds, make_run
    # By type, its figures; None where they were not needed yet.
    cdef list meters
    # What waits in the link's queue; what was asked and is not answered.
    cdef list queued
    cdef dict awaited
    # By type, the longest payload that the peer takes.
    cdef uint32_t[256] carried
    # The socket while the door reads it, and so knows that it is this link's; else -1.
    cdef int fd
    # Frames that are about to be sent, and where the last whole one ends.
    cdef Output out
    cdef size_t whole
    # The numbers of requests whose records were taken, and when the first came; their answer leaves with whatever is sent next.
    cdef Output unanswered
    cdef double unanswered_since
    # Whether somebody sees to it where nothing is.
    cdef public bint is_watched

    def __cinit__(self, link, *_):
        cdef int type
        self.link, self.peer = link, link.peer
        self.outgoing, self.exchanges, self.transport = self.peer.outgoing, self.peer.exchanges, self.peer.transport
        self.queued, self.awaited, self.sealer = self.outgoing.frames, self.exchanges.numbered, self.peer.sealer
        factory = self.peer.factory
        self.numbers, self.seconds, self.make_run = factory.numbers, factory.clock.seconds, link.RUN
        self.meters = [None] * 256
        self.fd = -1
        for type in range(256):
            self.carried[type] = min(<uint64_t>self.peer.longest[type], <uint64_t>0xFFFFFFFF)

    def __dealloc__(self):
        free(self.out.at)
        free(self.unanswered.at)

    # For Python

    @property
    def is_usable(self):
        """Whether requests may be sent."""
        return self.peer.usable

    def gather(self, message, sink, double timeout):
        """Have a request leave with the next `flush`, as `SendingLink.ask` would send it; False where that must."""
        cdef uint32_t number = self.next_number() if message.ANSWER >= 0 else 0
        if not number or not self.put(message, IS_NUMBERED, number):
            return False
        self.expect(number, message.TYPE, message.ANSWER, sink, timeout)
        return True

    def flush(self):
        """Write what was gathered."""
        self.send(True)

    def answer_taken(self, double age=0.0):
        """Answer what the peer has told of, if the first of it came at least ``age`` seconds ago; return whether some is left."""
        if not self.unanswered.size or self.peer.ended:
            return False
        if age and self.seconds() < self.unanswered_since + age:
            return True
        self.add_taken()
        self.send(not self.outgoing.batching)
        return False

    cdef object meter(self, uint8_t type):
        if self.meters[type] is None:
            self.meters[type] = self.peer.factory.metrics.meter(type)
        return self.meters[type]

    # Frames

    cdef int begin(self, uint8_t type, uint8_t flags, uint32_t exchange) except -1:
        """Begin a frame, whose message is then added to `out`; one that is not ended is dropped."""
        cdef uint8_t* at
        self.out.size = self.whole
        at = <uint8_t*>room_in(&self.out, FRAME_HEAD_BYTES + NUMBERED_BYTES)
        hc_put32(at, MAGIC)
        at[4], at[5], at[FRAME_HEAD_BYTES] = EXTENDED, type, flags
        hc_put32(at + FRAME_HEAD_BYTES + 1, exchange)
        self.out.size += FRAME_HEAD_BYTES + (NUMBERED_BYTES if flags & IS_NUMBERED else 1)
        return 0

    cdef bint end(self) except -1:
        """End the frame that was begun last, and count it; False where it is too long for the peer."""
        cdef uint8_t* at = <uint8_t*>self.out.at + self.whole
        cdef size_t size = self.out.size - self.whole - FRAME_HEAD_BYTES
        if size > self.carried[at[5]]:
            return False
        hc_put32(at + 6, <uint32_t>size)
        hc_put32(at + 10, <uint32_t>crc32_of(at + FRAME_HEAD_BYTES, size))
        return self.keep(at[5])

    cdef bint keep(self, uint8_t type) except -1:
        """Take what was added to `out` for a whole frame."""
        self.whole = self.out.size
        self.meter(type).sent += 1
        return True

    cdef bint put(self, message, uint8_t flags, uint32_t exchange) except -1:
        """Add a message that must not wait behind others. Where it is for Python, which puts it before them, so is what follows."""
        cdef Layout layout = message.LAYOUT
        if layout is not None and not layout.trails and layout.type != GENERIC_ERROR and self.is_clear():
            self.begin(layout.type, flags, exchange)
            if layout.write(message, &self.out) and self.end():
                return True
        self.send(True)
        return False

    cdef int add_taken(self) except -1:
        self.begin(RECORDS_TAKEN, 0, 0)
        add(&self.out, self.unanswered.at, self.unanswered.size)
        self.unanswered.size = 0
        return self.end()

    # Requests

    cdef uint32_t next_number(self) except? 0:
        """Return the number of a new request; 0 where Python is to say why there can be none, or to begin the numbers anew."""
        number = self.numbers.next
        if <uint64_t>number > 0xFFFFFFFF or number in self.awaited or not self.may_ask():
            return 0
        self.numbers.next = <uint64_t>number + 1
        return number

    cdef bint may_ask(self) except -1:
        return len(self.awaited) < AWAITED_MAX_COUNT and self.peer.usable

    cdef int expect(self, uint32_t number, uint8_t type, uint8_t answer_type, sink, double timeout) except -1:
        """Have the answer to a request go to a sink."""
        now = self.seconds()
        cdef double deadline = <double>now + timeout
        self.awaited[number] = self.make_run(answer_type, sink, deadline, number, 1, self.meter(type).round_trips, now)
        if deadline < <double>self.exchanges.earliest:
            self.exchanges.earliest = deadline
        return 0

    cdef object sink_of(self, uint32_t number, uint8_t answer_type, double now):
        """Take note of an answer, and return who waits for it; None where that is for Python to say, and nothing was done."""
        run = self.awaited.get(number)
        if run is None or run.answer_type != answer_type or run.count != 1:
            return None
        del self.awaited[number]
        if run.round_trips is not None:
            (<Durations?>run.round_trips).note(now - <double>run.started, 1)
        return run.sink

    # Writing

    cdef bint is_clear(self) except -1:
        """Say whether nothing waits in the link's queue, and its transport takes more."""
        return not self.queued and not self.outgoing.waiting_bytes and self.outgoing.writable

    cdef int send(self, bint at_once) except -1:
        """Write the frames: now, or with what else this turn of the reactor makes."""
        cdef size_t size
        cdef ssize_t sent
        if not self.whole:
            return 0
        if self.unanswered.size:
            self.add_taken()
        size, self.whole = self.whole, 0
        self.out.size = size
        if not (at_once and self.fd >= 0 and self.is_clear() and self.is_drained() and self.seal()):
            self.outgoing.put_made(PyBytes_FromStringAndSize(self.out.at, size), at_once=at_once)
            return 0
        sent = max(<ssize_t>0, send(self.fd, self.out.at, self.out.size, MSG_NOSIGNAL | MSG_DONTWAIT))
        if <size_t>sent < self.out.size:
            # It meets the same error, or keeps the rest until there is room.
            self.transport.write(PyBytes_FromStringAndSize(self.out.at + sent, self.out.size - sent))
        return 0

    cdef bint is_drained(self) except -1:
        """Say whether the transport is open, and has sent all that it was given (`hypercache.net.reactor.direct_send`)."""
        return self.transport.connected and self.transport.is_drained

    cdef bint seal(self) except -1:
        """Put a seal before the frames, where the link has seals; False where they are too long for one."""
        return self.sealer is None or put_seal(self.sealer, &self.out)
