# Times the cycles of the event loop. A *cycle* is the work between two polls of the sockets, so a new request waits for it.
#
# The sampling thread sleeps on a timerfd that `begin` keeps postponing, so it wakes only in a long cycle, or once after the last.

cdef extern from "time.h" nogil:
    int CLOCK_THREAD_CPUTIME_ID

cdef extern from "unistd.h" nogil:
    ssize_t read_descriptor "read" (int fd, void* buffer, size_t size)

cdef enum:
    CYCLE_BUCKETS_COUNT = 20
    # Reading the CPU time is a system call, so it is read at most this often. That is also the error of a pause's CPU time.
    CPU_READ_NS = 1000000


cdef inline int64_t thread_cpu_ns() noexcept nogil:
    cdef timespec now
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now)
    return <int64_t>now.tv_sec * 1000000000 + now.tv_nsec


@cython.final
cdef class CycleClock:
    """Counts cycles by duration, and calls `on_pause` with the wall time and the CPU time of each that takes `pause_ns`."""

    cdef public object on_pause
    # Called at the beginning of a cycle with the time since the previous one, if that is `pause_ns` or more. May be None.
    cdef public object on_wake
    cdef readonly int64_t total_ns
    # When the running cycle began; 0 between cycles.
    cdef readonly int64_t began_ns
    cdef int64_t pause_ns, cpu_ns, cpu_read_ns, armed_ns, ended_ns
    cdef int64_t[CYCLE_BUCKETS_COUNT] buckets
    cdef int timer
    cdef bint is_stopped

    def __cinit__(self, int64_t pause_ns, on_pause):
        self.pause_ns, self.on_pause = pause_ns, on_pause
        self.timer = timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC)
        if self.timer < 0:
            PyErr_SetFromErrno(OSError)

    def __dealloc__(self):
        if self.timer > 0:
            close(self.timer)

    def begin(self):
        """Begin a cycle, unless one is running."""
        self.begin_at(monotonic_ns())

    def end(self):
        """End the running cycle, if there is one."""
        self.end_at(monotonic_ns())

    def counts(self):
        """Return the number of cycles in each bucket of `hypercache.resp.stats.histogram.Durations`."""
        return list(self.buckets)

    def clear(self):
        """Forget all cycles."""
        memset(self.buckets, 0, sizeof(self.buckets))
        self.total_ns = 0

    def wait(self):
        """In another thread, wait until a cycle has run for about `pause_ns` more. Return False after `stop`."""
        cdef uint64_t expirations
        with nogil:
            while not self.is_stopped:
                if read_descriptor(self.timer, &expirations, sizeof(expirations)) > 0 and self.began_ns and not self.is_stopped:
                    self.arm(self.pause_ns)
                    break
        return not self.is_stopped

    def stop(self):
        """Make `wait` return."""
        self.is_stopped = True
        self.arm(1)

    cdef inline int begin_at(self, int64_t now) except -1:
        if self.began_ns:
            return 0
        self.began_ns = now
        if now - self.cpu_read_ns >= CPU_READ_NS:
            self.cpu_ns, self.cpu_read_ns = thread_cpu_ns(), now
            if now - self.armed_ns >= self.pause_ns // 2 and not self.is_stopped:
                self.armed_ns = now
                self.arm(self.pause_ns)
            if self.on_wake is not None and 0 < self.ended_ns <= now - self.pause_ns:
                self.on_wake(now - self.ended_ns)
        return 0

    cdef inline int end_at(self, int64_t now) except -1:
        cdef int64_t took = now - self.began_ns
        cdef int bucket = 0
        if not self.began_ns:
            return 0
        if took >= self.pause_ns:
            # The sampling thread may be waiting for the GIL, and must find this cycle running.
            with nogil:
                pass
        self.began_ns, self.ended_ns = 0, now
        while took >> 2 * bucket and bucket < CYCLE_BUCKETS_COUNT - 1:
            bucket += 1
        self.buckets[bucket] += 1
        self.total_ns += took
        if took >= self.pause_ns:
            self.on_pause(took, min(took, thread_cpu_ns() - self.cpu_ns))
        return 0

    cdef void arm(self, int64_t delay_ns) noexcept nogil:
        cdef itimerspec when
        when.it_value, when.it_interval = timespec_of(delay_ns), timespec_of(0)
        timerfd_settime(self.timer, 0, &when, NULL)
