"""Rules of `quorum` stores: pending writes, leases, views and takeover. No I/O."""
