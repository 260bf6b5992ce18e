"""Storage backends: LMDB, PostgreSQL and Redis."""
