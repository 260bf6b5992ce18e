# A client's output that waits for a commit or for the lease (`reply_dependencies.pxi`), or behind output that does.
#
# The queue precedes both ways to the socket: the compiled event loop and the protocol's output buffer. So either may serve the
# connection meanwhile, and its later commands still run.

cdef enum:
    # With more held output, Python serves the connection, and applies the output limits.
    HELD_FAST_PATH_BYTES = 1 << 18


@cython.final
@cython.freelist(64)
cdef class HeldOutput:
    """The replies to one read, or a push message. Also the callback of their `CommitWait`."""

    cdef HeldReplies queue
    cdef object protocol
    # The connection of the event loop; None if Python has run the commands.
    cdef ClientConnection conn
    cdef list chunks
    cdef size_t size
    cdef CommitWait wait
    # `was_stalled`: `OutputGate.is_stalled` before the commands.
    cdef bint is_waiting, is_given_up, was_stalled

    def __call__(self, bint is_committed):
        self.is_waiting, self.is_given_up = False, not is_committed
        self.queue.release()


@cython.final
cdef class HeldReplies:
    """The held output of one connection, in order.

    Attributes:
        size: its bytes; 0 if nothing is held.
    """

    cdef object outputs
    cdef readonly size_t size

    def __cinit__(self):
        self.outputs = deque()

    def add(self, list chunks not None, CommitWait wait, protocol):
        """Queue output that is not empty. Without ``wait`` it only follows the earlier output, of which there must be some.

        `protocol.released(chunks)` gets it later, after `protocol.given_up(output, wait)` has replaced it if the wait fails.
        """
        self.append(chunks, wait, protocol)

    def rewrite(self, change):
        """Change all held output, which must not become empty."""
        cdef HeldOutput output
        for output in self.outputs:
            text = change(b"".join(output.chunks))
            self.size += <size_t>len(text) - output.size
            output.chunks, output.size = [text], len(text)

    def drop(self):
        """Discard all held output."""
        self.outputs.clear()
        self.size = 0

    cdef HeldOutput append(self, list chunks, CommitWait wait, protocol):
        cdef HeldOutput output = HeldOutput.__new__(HeldOutput)
        output.queue, output.protocol, output.chunks, output.wait = self, protocol, chunks, wait
        for chunk in chunks:
            output.size += len(chunk)
        self.outputs.append(output)
        self.size += output.size
        if wait is not None:
            output.is_waiting = True
            wait.hold(output)
        return output

    cdef int release(self) except -1:
        """Send the leading output that no longer waits."""
        cdef HeldOutput output = None
        cdef ClientConnection conn = None
        cdef list chunks = []
        cdef bint was_stalled = True
        cdef size_t size = 0
        while self.outputs and not (<HeldOutput>self.outputs[0]).is_waiting:
            output = self.outputs.popleft()
            self.size -= output.size
            size += output.size
            if output.is_given_up:
                chunks.append(output.protocol.given_up(b"".join(output.chunks), output.wait))
            else:
                chunks += output.chunks
            if output.conn is not None:
                conn, was_stalled = output.conn, was_stalled and output.was_stalled
        if output is None:
            return 0
        if conn is not None:
            conn.loop.gate.open(conn.loop.serving)
            if conn.loop.gate.is_cut_off(was_stalled):
                conn.protocol.await_log()
            if conn.is_open() and size <= HELD_FAST_PATH_BYTES:
                return conn.write_released(b"".join(chunks))
        output.protocol.released(chunks)
        return 0
