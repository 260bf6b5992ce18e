# Peer send fast path: encodes, numbers, counts and writes frames without entering Python.
#
# Requests are registered with the link's pending requests, so Python handles timeouts, errors and disconnects. Frames go directly
# to the socket if nothing is queued before them, otherwise into the link's write queue. `hypercache.net.peers.sender`,
# `hypercache.net.peers.pending_requests` and `hypercache.net.peers.write_queue` are the reference implementation.

from hypercache.limits import REQUESTS_MAX_COUNT

cdef enum:
    BASE = 1
    EXTENDED = 2
    # Extension flags.
    IS_NUMBERED = 0x01
    IS_REPLY = 0x02
    IS_STAMPED = 0x08
    HAS_TAGGED_FIELDS = 0x80
    # `hypercache.wire.codes.CommandFlag.KEEP_REPLY`
    KEEP_REPLY = 0x80
    APPEND_ENTRIES = 0x12
    APPEND_RESPONSE = 0x13
    PROPOSE = 0x19
    PROPOSE_RESPONSE = 0x1A
    READ_INDEX = 0x1B
    READ_INDEX_RESPONSE = 0x1C
    REPLICATE_DATA = 0x20
    REPLICATE_RESPONSE = 0x21
    RECORDS_TAKEN = 0x25
    START_WAIT = 0x49
    WAIT_UPDATES = 0x4B
    COMMAND = 0x50
    COMMAND_REPLY = 0x51
    PUBLISH_MESSAGE = 0x54
    INTERESTS = 0x73
    BARRIER = 0x76
    BARRIER_PASSED = 0x77
    GENERIC_ERROR = 0xFF

cdef Py_ssize_t AWAITED_MAX_COUNT = REQUESTS_MAX_COUNT


cdef class Sender:
    """The sending half of a link. See `PeerConnection` for the arguments."""

    cdef object link, peer, outgoing, exchanges, numbers, transport, sealer
    # The link's `LayerPipeline` if it has frame layers, otherwise None; and whether the core is passing a read through them.
    cdef object layers
    cdef bint in_layers
    # The clock function, and the constructor of a pending request.
    cdef object seconds, make_pending
    # Metrics by message type; None until first used.
    cdef list meters
    # The link's write queue, and its pending requests by number.
    cdef list queued
    cdef dict awaited
    # Maximum payload size that the peer accepts, by type.
    cdef uint32_t[256] max_payload
    # The socket while the event loop reads it, which guarantees that it belongs to this link; otherwise -1.
    cdef int fd
    # The gate of that event loop; None until it has read the socket.
    cdef OutputGate gate
    # The link's TLS records; None without TLS.
    cdef TLSRecords tls
    # Frames waiting to be sent, and the end of the last complete one.
    cdef OutputBuffer out
    cdef size_t complete_size
    # Numbers of applied requests that are not yet acked, and when the first arrived. The ack goes out with the next write.
    cdef OutputBuffer unacked
    cdef double unacked_since
    # The position of the last unit after which acks were requested.
    cdef uint64_t prompted_position
    # Whether more frames of the current read follow. The write of their responses takes along what is in `out`.
    cdef bint is_reading
    # Whether Python will send the ack if nothing else is written.
    cdef public bint is_watched
    # Whether the peer takes the timeout of a custom request.
    cdef bint sends_timeouts

    def __cinit__(self, link, *_):
        cdef int type
        self.link, self.peer = link, link.peer
        self.outgoing, self.exchanges, self.transport = self.peer.outgoing, self.peer.exchanges, self.peer.transport
        self.queued, self.awaited, self.sealer = self.outgoing.frames, self.exchanges.numbered, self.peer.sealer
        self.layers = self.peer.layering if self.peer.layering.has_layers else None
        factory = self.peer.factory
        self.numbers, self.seconds, self.make_pending = factory.numbers, factory.clock.seconds, link.RUN
        self.meters = [None] * 256
        self.fd, self.tls = -1, link.tls
        self.sends_timeouts = self.peer.peer_cancels_handlers
        for type in range(256):
            self.max_payload[type] = min(<uint64_t>self.peer.longest[type], <uint64_t>0xFFFFFFFF)

    def __dealloc__(self):
        free(self.out.ptr)
        free(self.unacked.ptr)

    # Python interface

    @property
    def is_usable(self):
        """Whether requests may be sent."""
        return self.peer.usable

    def gather(self, message, sink, double timeout):
        """Queue a request for the next `flush`. Return False if the Python link must send it."""
        cdef uint32_t number = self.next_number() if message.ANSWER >= 0 else 0
        if not number or not self.put(message, IS_NUMBERED, number):
            return False
        self.expect(number, message.TYPE, message.ANSWER, sink, timeout)
        return True

    def gather_one_way(self, message):
        """Like `gather`, for a message that has no response."""
        return self.put(message, 0, 0)

    def begin_request(self, message, sink, double timeout):
        """Register a custom request, and return its payload for the caller to queue; None if the Python link must send it."""
        cdef uint32_t number = self.next_number() if message.ANSWER >= 0 else 0
        cdef uint8_t type = message.TYPE
        cdef uint8_t* ptr
        if not number:
            return None
        cdef bytes body = message.encode_body()
        cdef size_t size = PyBytes_GET_SIZE(body), head_size = TIMED_BYTES if self.sends_timeouts else NUMBERED_BYTES
        if head_size + size > self.max_payload[type]:
            return None
        payload = PyBytes_FromStringAndSize(NULL, head_size + size)
        ptr = <uint8_t*>PyBytes_AS_STRING(payload)
        ptr[0] = IS_NUMBERED
        hc_put32(ptr + 1, number)
        if self.sends_timeouts:
            ptr[0] |= HAS_TAGGED_FIELDS
            memcpy(ptr + NUMBERED_BYTES, TIMEOUT_TAG, 3)
            hc_put32(ptr + NUMBERED_BYTES + 3, <uint32_t>min(max(timeout * 1000, 0.0), 4294967295.0))
        memcpy(ptr + head_size, PyBytes_AS_STRING(body), size)
        meter = self.peer.meters.meter(message.ID)
        self.expect_with(number, meter, message.ANSWER, sink, timeout)
        meter.sent += 1
        return payload

    def flush(self):
        """Write the queued frames."""
        self.send(True)

    def send_acks(self, double age=0.0):
        """Send the pending acks if the oldest is at least ``age`` seconds old. Return whether any remain."""
        if not self.unacked.size or self.peer.ended:
            return False
        if age and self.seconds() < self.unacked_since + age:
            return True
        self.add_acks()
        self.send(not self.outgoing.batching)
        return False

    def request_acks(self, str store not None, uint64_t position):
        """Ask the peer to acknowledge the units up to a position at once, unless it has been asked."""
        if position != self.prompted_position:
            add_ack_request(self, store, position)
            self.send(True)

    def write_through_layers(self, list frames not None):
        """Pass frames down through the layers and write the result. `WriteQueue.write_direct` calls this."""
        cdef OutputBuffer out = OutputBuffer(NULL, 0, 0)
        try:
            encode_layer_output(self.layers.send(frames), &out)
            if out.size and not self.write(&out):
                self.outgoing.write_now(PyBytes_FromStringAndSize(out.ptr, out.size))
        finally:
            free(out.ptr)

    cdef object meter(self, uint8_t type):
        if self.meters[type] is None:
            self.meters[type] = self.peer.meters.meter(type)
        return self.meters[type]

    # Frames

    cdef int begin(self, uint8_t type, uint8_t flags, uint32_t exchange) except -1:
        """Start a frame; the caller appends its message to `out`. A frame that is not ended is discarded."""
        cdef uint8_t* ptr
        self.out.size = self.complete_size
        ptr = <uint8_t*>reserve(&self.out, FRAME_HEAD_BYTES + NUMBERED_BYTES)
        hc_put32(ptr, MAGIC)
        ptr[4], ptr[5], ptr[FRAME_HEAD_BYTES] = EXTENDED, type, flags
        hc_put32(ptr + FRAME_HEAD_BYTES + 1, exchange)
        self.out.size += FRAME_HEAD_BYTES + (NUMBERED_BYTES if flags & IS_NUMBERED else 1)
        return 0

    cdef bint end(self) except -1:
        """Finish and count the current frame. Return False if it is too large for the peer."""
        cdef uint8_t* ptr = <uint8_t*>self.out.ptr + self.complete_size
        cdef size_t size = self.out.size - self.complete_size - FRAME_HEAD_BYTES
        if size > self.max_payload[ptr[5]]:
            return False
        hc_put32(ptr + 6, <uint32_t>size)
        hc_put32(ptr + 10, <uint32_t>crc32_of(ptr + FRAME_HEAD_BYTES, size))
        return self.keep(ptr[5])

    cdef bint end_with(self, const char* tail, size_t size) except -1:
        """Like `end`, for a frame whose last part is not in `out`. A large part is written at once, without a copy, if possible."""
        cdef uint8_t* ptr = <uint8_t*>self.out.ptr + self.complete_size
        cdef size_t head = self.out.size - self.complete_size - FRAME_HEAD_BYTES, length
        if size < LARGE_DATA_BYTES or not self.writes_unchanged():
            add(&self.out, tail, size)
            return self.end()
        if head + size > self.max_payload[ptr[5]]:
            return False
        hc_put32(ptr + 6, <uint32_t>(head + size))
        checksum = crc32_of_long(PyMemoryView_FromMemory(<char*>tail, size, PyBUF_READ), crc32_of(ptr + FRAME_HEAD_BYTES, head))
        hc_clear_vectors()
        hc_put32(ptr + 10, <uint32_t>checksum)
        self.meter(ptr[5]).sent += 1
        length, self.out.size, self.complete_size = self.out.size, 0, 0
        self.write_both(self.out.ptr, length, tail, size)
        return True

    cdef bint keep(self, uint8_t type) except -1:
        """Commit the bytes appended to `out` as a complete frame."""
        self.complete_size = self.out.size
        self.meter(type).sent += 1
        return True

    cdef bint put(self, message, uint8_t flags, uint32_t exchange) except -1:
        """Append an urgent message. Fall back to Python if frames are queued, because only Python can put it ahead of them."""
        cdef Layout layout = message.LAYOUT
        if layout is not None and not layout.trails and layout.type != GENERIC_ERROR and self.is_clear():
            self.begin(layout.type, flags, exchange)
            if layout.write(message, &self.out) and self.end():
                return True
        self.send(True)
        return False

    cdef int add_acks(self) except -1:
        self.begin(RECORDS_TAKEN, 0, 0)
        add(&self.out, self.unacked.ptr, self.unacked.size)
        self.unacked.size = 0
        return self.end()

    # Requests

    cdef uint32_t next_number(self) except? 0:
        """Return a new request number, or 0 if Python must report an error or wrap the numbers around."""
        number = self.numbers.next
        if <uint64_t>number > 0xFFFFFFFF or number in self.awaited or not self.can_request():
            return 0
        self.numbers.next = <uint64_t>number + 1
        return number

    cdef bint can_request(self) except -1:
        cdef Py_ssize_t count = len(self.awaited)
        if count >= AWAITED_MAX_COUNT:
            count -= <Py_ssize_t>self.peer.lanes.pending_count
        return count < AWAITED_MAX_COUNT and self.peer.usable

    cdef int expect(self, uint32_t number, uint8_t type, uint8_t answer_type, sink, double timeout) except -1:
        """Register the sink for a request's response."""
        return self.expect_with(number, self.meter(type), answer_type, sink, timeout)

    cdef inline int expect_with(self, uint32_t number, meter, uint8_t answer_type, sink, double timeout) except -1:
        now = self.seconds()
        cdef double deadline = <double>now + timeout
        self.awaited[number] = self.make_pending(answer_type, sink, deadline, number, 1, meter.round_trips, now)
        if deadline < <double>self.exchanges.earliest:
            self.exchanges.earliest = deadline
        return 0

    cdef object sink_of(self, uint32_t number, uint8_t answer_type, double now):
        """Complete a pending request and return its sink. Return None, with nothing done, to fall back to Python."""
        pending = self.awaited.get(number)
        if pending is None or pending.answer_type != answer_type or pending.count != 1:
            return None
        del self.awaited[number]
        if pending.round_trips is not None:
            (<Durations?>pending.round_trips).note(now - <double>pending.started, 1)
        return pending.sink

    # Writing

    cdef bint is_clear(self) except -1:
        """Return whether the link's write queue is empty and its transport is writable."""
        return not self.queued and not self.outgoing.waiting_bytes and self.outgoing.writable

    cdef int send(self, bint at_once) except -1:
        """Write the frames now, or with the other output of this reactor iteration."""
        if not self.complete_size:
            return 0
        if self.unacked.size:
            self.add_acks()
        self.out.size, self.complete_size = self.complete_size, 0
        # A layer gets no frames to send while it is passing frames up.
        at_once = at_once and not self.in_layers
        if at_once and self.is_clear():
            if self.layers is not None and self.peer.extended:
                self.outgoing.write_direct(self.write_through_layers, split_frames(self.out.ptr, self.out.size))
                return 0
            if self.write(&self.out):
                return 0
        self.outgoing.put_encoded(PyBytes_FromStringAndSize(self.out.ptr, self.out.size), at_once=at_once)
        return 0

    cdef inline int send_soon(self) except -1:
        """Write the frames now, or together with the responses to the current read."""
        return 0 if self.is_reading else self.send(True)

    cdef bint write(self, OutputBuffer* out) except -1:
        """Seal frames and write them to the socket. Return False, with nothing done, if the transport must write them."""
        cdef uint8_t[SEAL_BYTES] seal
        cdef ssize_t sent
        if self.fd < 0 or not self.is_drained():
            return False
        if self.sealer is not None:
            if out.size > <size_t>self.sealer.most:
                return False
            reserve(out, SEAL_BYTES)
            sign_frames(self.sealer, out.ptr, out.size, seal)
            if out.size >= LARGE_DATA_BYTES:
                self.write_both(<const char*>seal, SEAL_BYTES, out.ptr, out.size)
                return True
            memmove(out.ptr + SEAL_BYTES, out.ptr, out.size)
            memcpy(out.ptr, seal, SEAL_BYTES)
            out.size += SEAL_BYTES
        sent = send_some(self.fd, self.tls, out.ptr, out.size)
        if <size_t>sent < out.size:
            # The transport gets the same error, or buffers the rest.
            self.transport.write(PyBytes_FromStringAndSize(out.ptr + sent, out.size - sent))
        return True

    cdef int write_both(self, const char* head, size_t head_size, const char* tail, size_t tail_size) except -1:
        """Write two chunks to the socket, and what it does not accept to the transport."""
        cdef iovec[2] chunks
        cdef OutputBuffer rest = OutputBuffer(NULL, 0, 0)
        chunks[0], chunks[1] = io_vector(head, head_size), io_vector(tail, tail_size)
        try:
            send_chunks(self.fd, self.tls, chunks, 2, &rest)
            if rest.size:
                self.transport.write(PyBytes_FromStringAndSize(rest.ptr, rest.size))
        finally:
            free(rest.ptr)
        return 0

    cdef bint writes_unchanged(self) except -1:
        """Return whether frames can go to the socket now, and as they are. Seals and layers need each frame in one buffer."""
        return self.fd >= 0 and self.layers is None and self.sealer is None and self.is_clear() and self.is_drained()

    cdef bint is_drained(self) except -1:
        """Return whether the socket may be written directly: it is open, nothing is buffered, and the gate is open."""
        return self.transport.connected and self.transport.is_drained and not self.gate.is_closed()
