"""The losses that the faults allow, and the checks after the faults."""
