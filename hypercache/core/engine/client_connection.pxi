# A client's connection in the compiled event loop (`event_loop.pxi`): sends its replies, or leaves them to Python.

from cpython.memoryview cimport PyMemoryView_GET_BUFFER

cdef enum:
    # Replies with more large strings or more bytes go to Python, which writes them a chunk at a time.
    LARGE_STRINGS_MAX_COUNT = 32
    LARGE_STRINGS_MAX_BYTES = 1 << 21


cdef class EventLoop


@cython.final
cdef class ClientConnection:
    """A client connection served by the event loop.

    Args:
        engine: runs its requests.
        protocol: the Python fallback. `served(rest)` gets unsent replies, `dataReceived(data)` gets input that did not run,
            `await_deliveries(since)` and `await_log()` may hold the output, and `failed(error)` gets unexpected exceptions.
            `HeldReplies.add` names further methods.
        tls: its TLS records; None without TLS.
    """

    cdef Engine engine
    cdef object protocol
    cdef TLSRecords tls
    # Sequence number of a busy client's last read; 0 if it is not busy.
    cdef int64_t busy
    # The event loop that served it last.
    cdef EventLoop loop
    cdef int fd
    # Its replies in the event loop's buffer.
    cdef const char* buffered
    cdef size_t buffered_size
    # Whether the commands of its unsent replies may have caused notifications, and `FanOut.sent_count` before them.
    cdef bint may_have_notified
    cdef int64_t sent_before
    # `OutputGate.is_stalled` before them.
    cdef bint was_stalled

    def __cinit__(self, Engine engine, protocol, TLSRecords tls=None):
        self.engine = engine
        self.protocol = protocol
        self.tls = tls

    def push(self, bytes message not None):
        """Send a push message. Anything that cannot be sent now goes to `protocol.push`."""
        self.release()
        if self.is_open() and not self.engine.held.size:
            self.engine.core.sent += self.write(PyBytes_AS_STRING(message), PyBytes_GET_SIZE(message))
        else:
            self.protocol.push(message)

    cdef inline int release(self) except -1:
        """Send the buffered replies. Must precede any other use of the socket."""
        cdef size_t size
        if self.buffered_size and self.may_have_notified:
            # If this client gets an invalidation too, a nested call sends the replies.
            self.engine.core.fan_out.send_invalidations()
        size = self.buffered_size
        if size:
            self.buffered_size = 0
            if self.await_deliveries() | self.await_log():
                self.protocol.push(PyBytes_FromStringAndSize(self.buffered, size))
            else:
                self.engine.core.sent += self.write(self.buffered, size)
        return 0

    cdef int hold(self, OutputBuffer* out) except -1:
        """Move the replies to the held output."""
        cdef Engine engine = self.engine
        cdef HeldOutput output
        output = engine.held.append(engine.reply_chunks(out), engine.dependencies.pop(), self.protocol)
        output.conn, output.was_stalled = self, self.was_stalled
        engine.core.sent += output.size
        out.size = 0
        return 0

    cdef int write_released(self, bytes data) except -1:
        """Send output that was held. The rest of a partial write must not queue behind the output that still is."""
        cdef ssize_t sent = self.send(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        if not self.is_open():
            self.protocol.released([data[sent:]])
        return 0

    cdef inline bint await_deliveries(self) except -1:
        """Hold the output if the commands have sent notifications to other nodes. Return whether Python has taken it over."""
        if not self.may_have_notified:
            return False
        self.may_have_notified = False
        return self.engine.core.fan_out.sent_count != self.sent_before and self.protocol.await_deliveries(self.sent_before)

    cdef inline bint await_log(self) except -1:
        """Hold the output if the log could not write the changes of the commands. Return whether Python has taken it over."""
        if not self.loop.gate.is_cut_off(self.was_stalled):
            return False
        self.protocol.await_log()
        return True

    cdef ssize_t write(self, const char* data, size_t size) except -1:
        """Send data and return the number of bytes sent. After a partial write, the protocol takes over the connection."""
        cdef ssize_t sent = self.send(data, size)
        if <size_t>sent < size:
            self.protocol.push(PyBytes_FromStringAndSize(data + sent, size - sent))
        return sent

    cdef inline ssize_t send(self, const char* data, size_t size) except -1:
        """Send what the socket accepts and return its size. If anything remains, Python serves the connection from now on."""
        cdef ssize_t sent = 0 if self.loop.gate.is_closed() else send_some(self.fd, self.tls, data, size)
        if <size_t>sent < size or (self.tls is not None and self.tls.has_queued):
            self.loop.clients[self.fd] = None
        return sent

    cdef int send_large_replies(self, OutputBuffer* out) except -1:
        """Send the replies without copying their large strings, if they are few. Unsent bytes remain in `out`."""
        cdef iovec[2 * LARGE_STRINGS_MAX_COUNT + 1] chunks
        cdef OutputBuffer rest = OutputBuffer(NULL, 0, 0)
        cdef Engine engine = self.engine
        # This reference keeps the chunks valid.
        cdef list strings = engine.large_strings
        cdef size_t pos = 0, end
        cdef int count = 0
        if len(strings) > LARGE_STRINGS_MAX_COUNT or out.size + engine.large_bytes > LARGE_STRINGS_MAX_BYTES:
            return 0
        if self.loop.gate.is_closed():
            return 0
        for end, data in strings:
            if end > pos:
                chunks[count] = io_vector(out.ptr + pos, end - pos)
                count += 1
            chunks[count] = io_vector(
                PyBytes_AS_STRING(data) if type(data) is bytes else <char*>PyMemoryView_GET_BUFFER(data).buf, len(data)
            )
            count, pos = count + 1, end
        if out.size > pos:
            chunks[count] = io_vector(out.ptr + pos, out.size - pos)
            count += 1
        try:
            send_chunks(self.fd, self.tls, chunks, count, &rest)
            engine.core.sent += out.size + engine.large_bytes
            engine.large_strings, out.size = None, 0
            if rest.size or (self.tls is not None and self.tls.has_queued):
                self.loop.clients[self.fd] = None
            add(out, rest.ptr, rest.size)
        finally:
            free(rest.ptr)
        return 0

    cdef inline bint is_open(self):
        """Return whether the event loop currently serves this connection."""
        return self.loop is not None and self.loop.clients[self.fd] is self
