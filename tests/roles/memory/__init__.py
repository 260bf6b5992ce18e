"""The memory budget of a process."""
