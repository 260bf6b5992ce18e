# Reads the system's clocks without entering Python.

cdef extern from "time.h" nogil:
    struct timespec:
        long tv_sec
        long tv_nsec
    int clock_gettime(int clock, timespec* now)
    int clock_getres(int clock, timespec* resolution)
    int CLOCK_REALTIME, CLOCK_REALTIME_COARSE, CLOCK_MONOTONIC, CLOCK_MONOTONIC_COARSE


cdef inline timespec timespec_of(int64_t nanoseconds) noexcept nogil:
    cdef timespec time
    time.tv_sec, time.tv_nsec = nanoseconds // 1000000000, nanoseconds % 1000000000
    return time


cdef inline int64_t wall_ms() noexcept nogil:
    cdef timespec now
    clock_gettime(CLOCK_REALTIME, &now)
    return <int64_t>now.tv_sec * 1000 + now.tv_nsec // 1000000


def seconds_by(int clock, double offset):
    """Return the time of a system clock plus an offset, in seconds."""
    cdef timespec now
    clock_gettime(clock, &now)
    return offset + (now.tv_sec + now.tv_nsec / 1e9)


cdef inline int64_t monotonic_ns() noexcept nogil:
    cdef timespec now
    clock_gettime(CLOCK_MONOTONIC, &now)
    return <int64_t>now.tv_sec * 1000000000 + now.tv_nsec


cdef inline int64_t coarse_ns() noexcept nogil:
    """Like `monotonic_ns` at a fraction of its cost, as of the kernel's last tick."""
    cdef timespec now
    clock_gettime(CLOCK_MONOTONIC_COARSE, &now)
    return <int64_t>now.tv_sec * 1000000000 + now.tv_nsec


cdef int64_t least_ns_since(int64_t coarse_time) noexcept nogil:
    """Return the time that has certainly passed since a call of `coarse_ns`."""
    cdef timespec tick
    clock_getres(CLOCK_MONOTONIC_COARSE, &tick)
    return monotonic_ns() - coarse_time - tick.tv_nsec
