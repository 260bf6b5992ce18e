"""The change of a slot's primary, after a failure or as planned (docs/internals/replication.md, "Takeover")."""
