"""A proxy as several processes: a supervisor and its workers (docs/internals/workers.md)."""
