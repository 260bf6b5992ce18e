# Sends prepared frames from a thread that never needs the GIL, while the reactor is late. The sockets must not block.
# The thread sleeps on a timerfd that the reactor keeps postponing, so it does not wake up otherwise.

from cpython.pythread cimport (
    WAIT_LOCK, PyThread_acquire_lock, PyThread_allocate_lock, PyThread_free_lock, PyThread_release_lock, PyThread_type_lock
)


cdef struct FrameQueue:
    FrameQueue* next
    int fd
    size_t frame_size
    OutputBuffer frames


@cython.final
cdef class BusySender:
    """Sends one queued frame per socket every `interval` seconds, from the time that `arm` has set."""

    # Guards `queues` and `is_stopped`.
    cdef PyThread_type_lock lock
    cdef FrameQueue* queues
    cdef bint is_stopped
    cdef int timer
    cdef double interval

    def __cinit__(self, double interval):
        self.interval = interval
        self.timer = timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC)
        if self.timer < 0:
            PyErr_SetFromErrno(OSError)
        self.lock = PyThread_allocate_lock()
        if self.lock == NULL:
            raise MemoryError

    def __dealloc__(self):
        while self.queues != NULL:
            free_first_queue(&self.queues)
        if self.lock != NULL:
            PyThread_free_lock(self.lock)
        if self.timer > 0:
            close(self.timer)

    def append(self, int fd, bytes frame not None):
        """Queue a frame for a socket."""
        cdef FrameQueue** queue
        PyThread_acquire_lock(self.lock, WAIT_LOCK)
        try:
            queue = self.find(fd)
            if queue[0] == NULL:
                queue[0] = <FrameQueue*>calloc(1, sizeof(FrameQueue))
                if queue[0] == NULL:
                    raise MemoryError
            queue[0].fd, queue[0].frame_size = fd, max(1, PyBytes_GET_SIZE(frame))
            add(&queue[0].frames, PyBytes_AS_STRING(frame), PyBytes_GET_SIZE(frame))
        finally:
            PyThread_release_lock(self.lock)

    def queued(self, int fd):
        """Return the number of frames that are queued for a socket."""
        PyThread_acquire_lock(self.lock, WAIT_LOCK)
        cdef FrameQueue* queue = self.find(fd)[0]
        cdef size_t count = 0 if queue == NULL else queue.frames.size // queue.frame_size
        PyThread_release_lock(self.lock)
        return count

    def remove(self, int fd):
        """Drop a socket's queue. The socket may be closed afterwards."""
        PyThread_acquire_lock(self.lock, WAIT_LOCK)
        cdef FrameQueue** queue = self.find(fd)
        if queue[0] != NULL:
            free_first_queue(queue)
        PyThread_release_lock(self.lock)

    def arm(self, double seconds):
        """Start sending after `seconds`, unless this is called again before."""
        cdef itimerspec when
        # A time of 0 would disarm the timer.
        when.it_value = timespec_of(<int64_t>(max(seconds, 1e-6) * 1e9))
        when.it_interval = timespec_of(<int64_t>(self.interval * 1e9))
        timerfd_settime(self.timer, 0, &when, NULL)

    def stop(self):
        """Make `run` return."""
        PyThread_acquire_lock(self.lock, WAIT_LOCK)
        self.is_stopped = True
        PyThread_release_lock(self.lock)
        self.arm(0)

    def run(self):
        """Send until `stop` is called. This is the thread's function."""
        cdef uint64_t expirations
        cdef bint is_due, is_stopped = False
        cdef FrameQueue* queue
        with nogil:
            while not is_stopped:
                is_due = read_descriptor(self.timer, &expirations, sizeof(expirations)) > 0
                PyThread_acquire_lock(self.lock, WAIT_LOCK)
                is_stopped, queue = self.is_stopped, self.queues
                while is_due and not is_stopped and queue != NULL:
                    send_first_frame(queue)
                    queue = queue.next
                PyThread_release_lock(self.lock)

    cdef FrameQueue** find(self, int fd) noexcept:
        """Return the pointer to a socket's queue, or the NULL pointer at the end of the list."""
        cdef FrameQueue** queue = &self.queues
        while queue[0] != NULL and queue[0].fd != fd:
            queue = &queue[0].next
        return queue


cdef void free_first_queue(FrameQueue** queues) noexcept:
    cdef FrameQueue* queue = queues[0]
    queues[0] = queue.next
    free(queue.frames.ptr)
    free(queue)


cdef void send_first_frame(FrameQueue* queue) noexcept nogil:
    cdef size_t size = min(queue.frame_size, queue.frames.size)
    cdef ssize_t sent = send(queue.fd, queue.frames.ptr, size, MSG_NOSIGNAL | MSG_DONTWAIT) if size else 0
    if sent > 0:
        queue.frames.size -= sent
        memmove(queue.frames.ptr, queue.frames.ptr + sent, queue.frames.size)
