"""Connection, transaction and server commands."""
