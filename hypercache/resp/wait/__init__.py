"""How WAIT and WAITAOF count the copies of a client's writes (docs/internals/replication.md, "WAIT")."""
