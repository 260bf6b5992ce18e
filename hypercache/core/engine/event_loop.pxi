# Compiled event loop: reads requests from client and peer sockets and writes the replies, without entering Python.
#
# The sockets are in a separate epoll instance, which the reactor treats as one reader (`hypercache.net.reactor.epoll`). Python
# handles everything else, such as disconnects, partial writes and stalled requests, and gets that socket's events until it is
# resolved. `peers/receiver.pxi` processes peer frames, and `tls.pxi` the records of TLS connections.
#
# A round reads each ready socket once. An iteration is one call of `EventLoop.serve` and has one or more rounds.

from cpython.exc cimport PyErr_SetFromErrno

cdef extern from "sys/epoll.h" nogil:
    ctypedef union epoll_data_t:
        int fd
        uint64_t u64
    struct epoll_event:
        uint32_t events
        epoll_data_t data
    int epoll_wait(int epoll, epoll_event* found, int most, int timeout)
    int epoll_ctl(int epoll, int operation, int fd, epoll_event* event)
    int EPOLLIN, EPOLL_CTL_ADD
    uint32_t EPOLLET, EPOLLRDHUP

cdef extern from "sys/timerfd.h" nogil:
    struct itimerspec:
        timespec it_interval, it_value
    int timerfd_create(int clock, int flags)
    int timerfd_settime(int fd, int flags, const itimerspec* new, itimerspec* old)
    int TFD_NONBLOCK, TFD_CLOEXEC, TFD_TIMER_ABSTIME

cdef extern from "unistd.h" nogil:
    int close(int fd)
    long syscall(long number, ...)

# The kernel's timespec, whose seconds have 64 bits on every platform.
cdef struct KernelTimespec:
    int64_t seconds
    int64_t nanoseconds

cdef enum:
    # epoll_wait with a timeout in nanoseconds (Linux 5.11+). Called by number because libc may be older than the kernel.
    EPOLL_PWAIT2 = 441
    EVENTS_COUNT = 256
    ITERATION_NS = 1000000
    # A unit costs as much as many changes, and in a sharded store every node gets one. So changes are batched for one iteration
    # per unit of the last flush after the first: for at least one, and for at most this many.
    BATCHED_ITERATIONS_MAX_COUNT = 4
    # If a timer is due sooner than this, the iteration ends as soon as no socket is ready.
    TIMER_SOON_NS = 5000000
    # A client usually sends its next request soon after a reply. Waiting for it here is cheaper than a reactor iteration, but
    # delays the reactor's own timers and sockets by as much.
    NEXT_REQUEST_WAIT_NS = 200000
    READ_BYTES = 32768
    # Small reads of this many clients are batched, so that each record is prefetched while earlier requests run.
    READS_MAX_COUNT = 32
    READ_BATCH_BYTES = 8192
    # Replies are sent together, up to this size: the first one wakes a sleeping client, which costs as much as 15 SETs.
    BUFFERED_REPLIES_BYTES = 1 << 17
    PEER_READ_BYTES = 1 << 18
    # While large frames arrive, a peer is read up to this many times per round, so that it keeps up with many clients.
    PEER_READS_MAX_COUNT = 16
    # The most that is read of a large request at once, and the space for what may follow it.
    LARGE_READ_BYTES = 1 << 20
    LARGE_READ_SLACK_BYTES = 1024
    # A client that sends this much at once is busy. Other clients are served before and between busy ones.
    BUSY_READ_BYTES = 8192
    BUSY_NS = 500000


cdef struct Read:
    # Data read from a client, with the slot and hash of what is probably its first key.
    int fd
    const char* ptr
    size_t size
    uint32_t slot
    uint64_t hashed


cdef class CycleClock


@cython.final
cdef class EventLoop:
    """Serves ready sockets.

    Args:
        epoll: the epoll descriptor of the sockets.
        busy_wait: wait for the next request if the last two came within this many seconds.
        longest: the longest such wait in seconds; 0 to use `busy_wait`.

    Attributes:
        is_busy: whether requests arrive often enough to wait for the next one.
        yield_ns: an iteration ends with the first round after this time. Unlike a shorter iteration, that keeps the waits long.
        batch_ns: the time from the last flush of changes to the next, while requests keep coming.
        cycles: times the work between two polls; None for no timing.
        gate: what all output to the sockets passes.
    """

    cdef int epoll
    # Client and peer connections, indexed by descriptor.
    cdef list clients, peers
    # Reads that have not run yet, their connections, and the bytes that they use in the buffer.
    cdef char[READ_BATCH_BYTES + READ_BYTES + TLS_RECORD_BYTES] buffer
    cdef Read[READS_MAX_COUNT] reads
    cdef list readers
    cdef size_t read_size
    # Replies to send at the end of the round, their connections, and the bytes that they use in the buffer.
    cdef char[BUFFERED_REPLIES_BYTES] replies
    cdef list replied
    cdef size_t buffered_size
    cdef char* peer_buffer
    # True while this iteration has needed only the fast path.
    cdef bint fast_path_only
    # True during a round.
    cdef bint serving
    cdef int64_t busy_reads
    # `end_ns`: when this iteration ends.
    cdef int64_t busy_wait_ns, longest_ns, served_ns, end_ns
    cdef public int64_t yield_ns
    cdef public bint is_busy
    cdef public CycleClock cycles
    cdef readonly OutputGate gate
    # The tables changed in this iteration, each with the object to notify, and the time of the last flush of changes.
    cdef dict changed
    cdef int64_t flushed_ns
    cdef readonly int64_t batch_ns
    # A timerfd that interrupts a long wait to flush changes (-1 if waits are short), and its last expiry time.
    cdef int timer
    cdef int64_t timer_ns
    # The forward queue to flush at the end of the round, or None.
    cdef ForwardQueue forward_queue
    # The functions to call at the end of the round, and whether more may be added.
    cdef list round_calls
    cdef bint accepts_calls
    # True if a callback waits for the end of this iteration; the loop then does not wait for requests.
    cdef bint has_pending_call

    def __cinit__(self, int epoll, double busy_wait=NEXT_REQUEST_WAIT_NS / 1e9, double longest=0):
        cdef epoll_event event
        self.epoll, self.timer, self.batch_ns, self.yield_ns = epoll, -1, ITERATION_NS, UNLIMITED
        if longest:
            self.timer = event.data.fd = timerfd_create(CLOCK_MONOTONIC, TFD_NONBLOCK | TFD_CLOEXEC)
            # Edge-triggered, so the timer never has to be read.
            event.events = EPOLLIN | EPOLLET
            if self.timer < 0 or epoll_ctl(epoll, EPOLL_CTL_ADD, self.timer, &event):
                PyErr_SetFromErrno(OSError)
        self.busy_wait_ns, self.longest_ns = <int64_t>(busy_wait * 1e9), <int64_t>((longest or busy_wait) * 1e9)
        self.gate = OutputGate()
        self.changed = {}
        self.round_calls = []
        self.readers = []
        self.replied = []
        self.clients = []
        self.peers = []

    def __dealloc__(self):
        free(self.peer_buffer)
        if self.timer > 0:
            close(self.timer)

    def open(self, int fd, ClientConnection conn):
        """Start serving a client connection, unless Python must handle its TLS."""
        if fd < 0 or (conn.tls is not None and not conn.tls.is_open):
            return
        while len(self.clients) <= fd:
            self.clients.append(None)
        self.clients[fd] = conn
        conn.loop, conn.fd = self, fd

    def open_peer(self, int fd, PeerConnection conn):
        """Start reading a peer connection, unless Python must handle its TLS."""
        if fd < 0 or (conn.tls is not None and not conn.tls.is_open):
            return
        if self.peer_buffer == NULL:
            self.peer_buffer = <char*>malloc(PEER_READ_BYTES + TLS_RECORD_BYTES)
            if self.peer_buffer == NULL:
                raise MemoryError
        while len(self.peers) <= fd:
            self.peers.append(None)
        self.peers[fd] = conn
        conn.fd, conn.gate = fd, self.gate

    def close(self, int fd):
        """Stop serving a connection; its events go to Python."""
        if 0 <= fd < len(self.clients) and self.clients[fd] is not None:
            (<ClientConnection>self.clients[fd]).release()
            self.clients[fd] = None
        if 0 <= fd < len(self.peers) and self.peers[fd] is not None:
            (<PeerConnection>self.peers[fd]).fd = -1
            self.peers[fd] = None

    cpdef end_within(self, double seconds):
        """End this iteration in time for a timer that is due in `seconds`."""
        if seconds * 1e9 < TIMER_SOON_NS:
            self.has_pending_call = True
        else:
            self.end_ns = min(self.end_ns, monotonic_ns() + <int64_t>(seconds * 1e9))

    def call_after_round(self, function):
        """Call a function at the end of this round, before its replies are sent. Return False if no round is running."""
        if self.accepts_calls:
            self.round_calls.append(function)
        return self.accepts_calls

    cdef inline int check_python_calls(self, SharedState core) except -1:
        """Shorten the iteration if Python ran a command: a plug-in may have scheduled work on the reactor."""
        if core.has_called:
            core.has_called = False
            self.end_ns = min(self.end_ns, monotonic_ns() + ITERATION_NS)
        return 0

    def serve(self, double seconds=ITERATION_NS / 1e9, bint waits=False):
        """Serve sockets for up to `seconds`. Return early with the events that Python must handle, if there are any.

        With ``waits``, the first poll may block.
        """
        cdef epoll_event[EVENTS_COUNT] events
        cdef list others = None
        cdef int64_t began = monotonic_ns(), end = began + <int64_t>(seconds * 1e9), now
        self.end_ns = end
        self.fast_path_only = True
        self.has_pending_call = False
        cdef int count = self.timed_poll(events, began, end - began if waits else 0)
        if waits and not count:
            self.is_busy = False
        while count > 0:
            others = self.serve_round(events, count)
            now = monotonic_ns()
            self.is_busy = now - self.served_ns < self.busy_wait_ns
            self.served_ns = now
            if self.changed and now >= self.flushed_ns + self.batch_ns:
                self.flush_changes()
                now = monotonic_ns()
            end = min(self.end_ns, began + ITERATION_NS) if self.has_pending_call else self.end_ns
            # Return to the reactor for its timers, its socket events and deferred work.
            if others or not self.fast_path_only or now >= end or now - began >= self.yield_ns:
                break
            if self.changed and self.is_busy and not self.has_pending_call:
                self.arm_flush_timer()
            count = self.timed_poll(events, now, end - now)
        if self.changed:
            self.flush_changes()
        return others or ()

    def recover(self, error):
        """Finish the round that an exception in `serve` interrupted.

        Clients whose requests were read but may not have run are disconnected. Sockets that were not read are still ready.
        """
        cdef ClientConnection conn
        readers, self.readers = self.readers, []
        self.read_size = 0
        self.is_busy = False
        self.end_round()
        for conn in readers:
            if conn.is_open():
                self.clients[conn.fd] = None
            conn.protocol.failed(error)

    cdef void arm_flush_timer(self) noexcept:
        """Arm the timer that flushes pending changes to replicas if no request arrives first.

        A shorter epoll timeout would make the kernel set its timer twice per request; this sets it once per flush.
        """
        cdef itimerspec when
        cdef int64_t late_ns = self.flushed_ns + self.batch_ns + ITERATION_NS // 2
        if self.timer >= 0 and self.timer_ns != late_ns:
            self.timer_ns = late_ns
            when.it_value, when.it_interval = timespec_of(late_ns), timespec_of(0)
            timerfd_settime(self.timer, TFD_TIMER_ABSTIME, &when, NULL)

    cdef int flush_changes(self) except -1:
        """Send pending changes to replicas. End the iteration if Python must handle any of them."""
        cdef Table table
        cdef dict changed
        cdef int64_t units_count = 0
        self.flushed_ns = monotonic_ns()
        changed, self.changed = self.changed, {}
        try:
            for table in changed:
                if table.change_sender is not None:
                    units_count += table.change_sender.flush_journals(table)
            self.batch_ns = ITERATION_NS * max(1, min(units_count - 1, <int64_t>BATCHED_ITERATIONS_MAX_COUNT))
            for table, each in changed.items():
                if table.change_sender is None or table.change_sender.has_left(table):
                    self.fast_path_only = False
                    each.changed()
        except BaseException:
            # Replicas and the disk must still get these changes: the next call tries again.
            self.changed.update(changed)
            raise
        return 0

    cdef list serve_round(self, epoll_event* events, int count):
        """Read each ready socket once. Return the events that Python must handle, or None."""
        cdef list others = None
        cdef int i, fd, busy = 0
        cdef bint is_only_readable
        self.serving = self.accepts_calls = True
        for i in range(count):
            fd, is_only_readable = events[i].data.fd, (events[i].events & ~EPOLLRDHUP) == <uint32_t>EPOLLIN
            conn = self.clients[fd] if fd < len(self.clients) else None
            if conn is not None and is_only_readable:
                if (<ClientConnection>conn).busy:
                    events[busy] = events[i]
                    busy += 1
                    continue
                if self.read(fd, <ClientConnection>conn):
                    continue
            elif fd < len(self.peers) and is_only_readable:
                conn = self.peers[fd]
                if conn is not None and self.serve_peer(fd, <PeerConnection>conn):
                    continue
            if fd == self.timer:
                continue
            if others is None:
                others = []
            others.append((fd, events[i].events))
        self.run_reads()
        if busy:
            self.send_replies()
            others = self.serve_busy(events, busy, others)
        self.end_round()
        return others

    cdef int note_change(self, Table table, sender) except -1:
        """Call the observer's ``changed()`` at the next flush of changes, or at once if no round is running."""
        if self.serving:
            self.changed[table] = sender
        else:
            sender.changed()
        return 0

    cdef int end_round(self) except -1:
        """Send the round's output. Forwarded requests go first, because clients wait for their responses."""
        self.serving = False
        self.flush_forwards()
        while self.round_calls:
            # A call may resume clients. After an exception, `recover` runs the remaining ones.
            self.serving = True
            self.round_calls.pop(0)()
            self.serving = False
            self.flush_forwards()
        self.accepts_calls = False
        return self.send_replies()

    cdef inline int flush_forwards(self) except -1:
        cdef ForwardQueue queue
        if self.forward_queue is not None:
            self.gate.open(True)
            queue, self.forward_queue = self.forward_queue, None
            queue.loop_will_flush, queue.ends_round = False, True
            try:
                queue.flush()
            finally:
                queue.ends_round = False
        return 0

    cdef inline int append_to_buffer(self, ClientConnection conn, OutputBuffer* out) except -1:
        """Buffer a client's replies so that they are sent together with those of other clients."""
        if self.buffered_size + out.size > BUFFERED_REPLIES_BYTES or len(self.replied) >= READS_MAX_COUNT:
            self.send_replies()
        conn.buffered, conn.buffered_size = &self.replies[self.buffered_size], out.size
        memcpy(&self.replies[self.buffered_size], out.ptr, out.size)
        self.buffered_size += out.size
        self.replied.append(conn)
        return 0

    cdef int send_replies(self) except -1:
        cdef ClientConnection conn
        if self.replied:
            self.gate.open(True)
        for conn in self.replied:
            try:
                conn.release()
            except BaseException as error:
                conn.protocol.failed(error)
        self.replied.clear()
        self.buffered_size = 0
        return 0

    cdef inline int timed_poll(self, epoll_event* events, int64_t now, int64_t max_ns) except -2:
        """Like `poll`. It ends a cycle and begins the next."""
        if self.cycles is None:
            return self.poll(events, max_ns)
        self.cycles.end_at(now)
        cdef int count = self.poll(events, max_ns)
        self.cycles.begin_at(monotonic_ns())
        return count

    cdef int poll(self, epoll_event* events, int64_t max_ns) noexcept:
        """Poll for ready sockets, waiting briefly if requests are frequent. Return their number."""
        cdef KernelTimespec pause
        cdef int count
        if self.has_pending_call or not self.is_busy or max_ns <= 0:
            return epoll_wait(self.epoll, events, EVENTS_COUNT, 0)
        max_ns = min(max_ns, self.longest_ns)
        pause.seconds, pause.nanoseconds = max_ns // 1000000000, max_ns % 1000000000
        with nogil:
            count = syscall(EPOLL_PWAIT2, self.epoll, events, <int>EVENTS_COUNT, &pause, NULL, <size_t>0)
        if count < 0:
            # Interrupted by a signal, or the kernel lacks epoll_pwait2.
            self.is_busy = False
            return epoll_wait(self.epoll, events, EVENTS_COUNT, 0)
        return count

    cdef list serve_busy(self, epoll_event* events, int count, list others):
        """Serve busy clients for up to `BUSY_NS`, longest waiting first. Return `others` plus the events left to Python."""
        cdef int i, next
        cdef int64_t end = monotonic_ns() + BUSY_NS
        while count:
            next = 0
            for i in range(1, count):
                if self.busy_of(&events[i]) < self.busy_of(&events[next]):
                    next = i
            if (
                self.busy_of(&events[next])
                and not self.read(events[next].data.fd, <ClientConnection>self.clients[events[next].data.fd])
            ):
                if others is None:
                    others = []
                others.append((events[next].data.fd, events[next].events))
            self.run_reads()
            count -= 1
            events[next] = events[count]
            if monotonic_ns() > end:
                break
        return others

    cdef inline int64_t busy_of(self, epoll_event* event):
        """Return the sequence number of a busy client's last read, or 0 if Python has taken over."""
        cdef ClientConnection conn = <ClientConnection>self.clients[event.data.fd]
        return 0 if conn is None else conn.busy

    cdef inline ssize_t receive(self, int fd, TLSRecords tls, char* buffer, size_t size) except -2:
        """Read up to `size` bytes from a socket, and decrypt them unless `tls` is None. Return the number of bytes to process.

        With TLS, the result may be 0, or exceed `size` by up to `TLS_RECORD_BYTES`; the buffer must have that much more space.
        It is -1 on EOF or an error, which Python handles.
        """
        cdef ssize_t received = recv(fd, buffer, size, MSG_DONTWAIT) if tls is None or tls.is_open else -1
        if received <= 0:
            return -1
        if tls is not None:
            received = tls.decrypt(buffer, received, buffer, size + TLS_RECORD_BYTES)
            # Python may have finished the read.
            self.fast_path_only = self.fast_path_only and received > 0
        return received

    cdef bint read(self, int fd, ClientConnection conn) except -1:
        """Read from a client for `run_reads`. Return False on EOF or an error, which Python handles."""
        cdef Read* read = &self.reads[len(self.readers)]
        cdef char* ptr = &self.buffer[self.read_size]
        cdef ssize_t size = 0
        cdef Argument key
        cdef size_t expected = conn.engine.expected_bytes()
        # The end of a separate argument is read as usual, because there is no space after it.
        if expected > (0 if conn.engine.arriving is None else READ_BYTES):
            return self.read_large(fd, conn, expected)
        try:
            size = self.receive(fd, conn.tls, ptr, READ_BYTES)
        except BaseException as error:
            self.clients[fd] = None
            conn.protocol.failed(error)
        if size <= 0:
            return size == 0
        conn.busy = 0
        if size >= BUSY_READ_BYTES:
            self.busy_reads += 1
            conn.busy = self.busy_reads
        read[0] = Read(fd, ptr, size, 0, 0)
        if self.readers and find_key(ptr, size, &key):
            read.slot, read.hashed = slot_of(key.ptr, key.size), hash_of(key.ptr, key.size)
            prefetch_slot(&conn.engine.table.root, read.slot)
        self.readers.append(conn)
        self.read_size += size
        if self.read_size >= READ_BATCH_BYTES or len(self.readers) == READS_MAX_COUNT:
            self.run_reads()
        return True

    cdef bint read_large(self, int fd, ClientConnection conn, size_t expected) except -1:
        """Read a large request directly into the client's engine, and run it. The result is as for `read`."""
        cdef Engine engine = conn.engine
        # This reference keeps the buffer valid.
        cdef bytes arriving = engine.arriving
        cdef size_t room
        cdef ssize_t size
        try:
            if arriving is None:
                room = wire_bytes(conn.tls, min(expected, <size_t>LARGE_READ_BYTES) + LARGE_READ_SLACK_BYTES)
                size = self.receive(fd, conn.tls, engine.reserve_input(room + (0 if conn.tls is None else TLS_RECORD_BYTES)), room)
            else:
                room = min(<size_t>LARGE_READ_BYTES, expected - (0 if conn.tls is None else TLS_RECORD_BYTES))
                size = self.receive(fd, conn.tls, PyBytes_AS_STRING(arriving) + engine.arrived, room)
        except BaseException as error:
            self.clients[fd] = None
            conn.protocol.failed(error)
            return True
        if size <= 0:
            return size == 0
        if arriving is None:
            engine.buffered_size += size
            engine.large_reads_left = max(0, engine.large_reads_left - 1)
        else:
            engine.arrived += size
        engine.core.received += size
        conn.busy = 0
        if size >= BUSY_READ_BYTES:
            self.busy_reads += 1
            conn.busy = self.busy_reads
        self.run(fd, conn, NULL, 0)
        if self.forward_queue is not None and self.forward_queue.size >= LARGE_DATA_BYTES:
            # Sent now, it is still in the processor's cache, and its batch is not copied in order to grow.
            self.flush_forwards()
        return True

    cdef int run_reads(self) except -1:
        """Run the batched reads and queue their replies."""
        cdef int i, count = len(self.readers)
        cdef Read* reads = self.reads
        cdef ClientConnection conn
        for i in range(count):
            if i + 2 < count:
                prefetch_bucket(&(<ClientConnection>self.readers[i + 2]).engine.table.root, reads[i + 2].slot, reads[i + 2].hashed)
            if i + 1 < count:
                prefetch_record(&(<ClientConnection>self.readers[i + 1]).engine.table.root, reads[i + 1].slot, reads[i + 1].hashed)
            conn = <ClientConnection>self.readers[i]
            if self.clients[reads[i].fd] is conn:
                conn.engine.core.received += reads[i].size
                self.run(reads[i].fd, conn, reads[i].ptr, reads[i].size)
                continue
            # Another client's command has closed this connection or changed its permissions.
            self.fast_path_only = False
            try:
                conn.protocol.dataReceived(PyBytes_FromStringAndSize(reads[i].ptr, reads[i].size))
            except BaseException as error:
                conn.protocol.failed(error)
        self.readers.clear()
        self.read_size = 0
        return 0

    cdef bint serve_peer(self, int fd, PeerConnection conn) except -1:
        """Read and process a peer's frames. Return False on EOF or an error, which Python handles."""
        cdef OutputBuffer* unfinished
        cdef size_t room, missing
        cdef ssize_t size
        cdef char* buffer
        cdef int i
        try:
            for i in range(PEER_READS_MAX_COUNT):
                # The rest of a large frame is read directly behind its start.
                missing = conn.missing_bytes()
                unfinished = &conn.partial if conn.unsealer is None else &conn.unverified
                room = wire_bytes(conn.tls, missing) if missing else PEER_READ_BYTES
                buffer = reserve_input(unfinished, room + TLS_RECORD_BYTES) if missing else self.peer_buffer
                size = self.receive(fd, conn.tls, buffer, room)
                if size <= 0:
                    # After the first read, epoll reports an EOF again.
                    return size == 0 or i > 0
                if missing:
                    unfinished.size += size
                conn.loop = self
                if conn.unsealer is None:
                    conn.receive(self.peer_buffer, 0 if missing else size, wall_ms())
                else:
                    receive_sealed(conn, self.peer_buffer, 0 if missing else size, wall_ms())
                self.fast_path_only = self.fast_path_only and conn.fast_path_only
                if (
                    <size_t>size < (missing or room - TLS_RECORD_BYTES)
                    or not (missing or conn.missing_bytes())
                    or self.peers[fd] is not conn
                ):
                    break
        except BaseException as error:
            self.close(fd)
            conn.link.failed(error)
        finally:
            conn.loop = None
        return True

    cdef int run(self, int fd, ClientConnection conn, const char* data, size_t size) except -1:
        """Run a client's buffered and new input, and send or buffer the replies."""
        cdef Engine engine = conn.engine
        cdef PendingBatch pending
        cdef ssize_t sent = 0
        cdef int64_t now_ms
        cdef bint has_changes, is_buffered
        cdef FanOut fan_out = engine.core.fan_out
        cdef OutputBuffer out = engine.core.acquire_buffer()
        try:
            if conn.buffered_size:
                self.gate.open(self.serving)
                conn.release()
            now_ms = wall_ms()
            conn.was_stalled = self.gate.is_stalled
            conn.sent_before = fan_out.sent_count
            engine.run(data, size, now_ms, &out)
            if (out.size or engine.large_strings is not None) and (engine.dependencies.must_wait() or engine.held.size):
                conn.hold(&out)
            has_changes = fan_out.note_changes(engine)
            conn.may_have_notified = has_changes or fan_out.sent_count != conn.sent_before
            is_buffered = self.serving and 0 < out.size <= READ_BYTES and engine.large_strings is None and not engine.must_stop()
            if out.size and not is_buffered:
                self.gate.open(self.serving)
                conn.await_log()
            if conn.may_have_notified and not (is_buffered and self.clients[fd] is conn):
                fan_out.send_invalidations()
                conn.await_deliveries()
            self.check_python_calls(engine.core)
            pending = engine.pending
            if pending is not None:
                if self.serving:
                    self.forward_queue = engine.router.forward_queue
                    self.forward_queue.loop_will_flush = True
            if engine.large_strings is not None and self.clients[fd] is conn:
                conn.send_large_replies(&out)
            if engine.large_strings is not None:
                engine.core.sent += out.size + engine.large_bytes
                self.clients[fd] = None
                self.fast_path_only = False
                conn.protocol.served(engine.reply_chunks(&out))
                return 0
            # A push message may have blocked meanwhile, and the replies must follow it.
            if out.size and self.clients[fd] is conn:
                if is_buffered:
                    self.append_to_buffer(conn, &out)
                    sent = out.size
                else:
                    sent = conn.send(out.ptr, out.size)
                    engine.core.sent += out.size
            if (
                <size_t>sent < out.size
                or engine.closing
                or engine.large
                or engine.held.size > HELD_FAST_PATH_BYTES
                # A WAIT stays in the input until its count arrives.
                or (engine.waits and (pending is None or engine.buffered_size > (READ_BYTES if pending.replicas else 0)))
            ):
                self.clients[fd] = None
                self.fast_path_only = False
                conn.protocol.served(PyBytes_FromStringAndSize(out.ptr + sent, out.size - sent))
                return 0
            if pending is not None:
                # The batch resumes this connection when it completes.
                pending.loop, pending.conn, pending.fd = self, conn, fd
            if has_changes or engine.table.dirty or engine.table.invalidated:
                self.note_change(engine.table, conn.protocol)
        except BaseException as error:
            self.clients[fd] = None
            conn.protocol.failed(error)
        finally:
            engine.large_strings = None
            engine.core.release_buffer(&out)
        return 0
