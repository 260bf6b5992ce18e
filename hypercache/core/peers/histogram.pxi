# Latency histogram. `hypercache.net.histogram` adds the percentiles.

from libc.math cimport ldexp

from hypercache.limits import LATENCY_BOUNDS_SECONDS

cdef enum:
    BOUNDS_COUNT = 91

cdef double[BOUNDS_COUNT] BOUNDS = LATENCY_BOUNDS_SECONDS


cdef class Durations:
    """Histogram of durations in seconds, with their exponential moving average (weight 0.5), maximum and sum."""

    cdef readonly double average_seconds, slowest_seconds, total_seconds
    cdef int64_t[BOUNDS_COUNT + 1] buckets
    # A histogram that records everything that this one does, or None.
    cdef public Durations parent

    @property
    def counts(self):
        """The count per bucket. Upper bounds are inclusive, and the last bucket is unbounded."""
        return self.buckets

    def record(self, double seconds, int64_t count=1):
        """Record ``count`` durations of ``seconds`` each. A negative duration, caused by a clock step, counts as 0."""
        self.note(seconds, count)

    @cython.final
    cdef void note(self, double seconds, int64_t count) noexcept:
        cdef int low = 0, high = BOUNDS_COUNT, middle
        seconds = max(seconds, 0.0)
        while low < high:
            middle = (low + high) // 2
            if BOUNDS[middle] < seconds:
                low = middle + 1
            else:
                high = middle
        self.add(low, seconds, count)
        if self.parent is not None:
            self.parent.add(low, seconds, count)

    @cython.final
    cdef inline void add(self, int bucket, double seconds, int64_t count) noexcept:
        self.buckets[bucket] += count
        self.total_seconds += seconds * count
        self.slowest_seconds = max(self.slowest_seconds, seconds)
        if count == 1:
            self.average_seconds = (self.average_seconds + seconds) / 2
        else:
            # After 2,000 halvings the old average has vanished.
            self.average_seconds = seconds + ldexp(self.average_seconds - seconds, -<int>min(count, <int64_t>2000))
