"""The limits that only `hypercache.external_replicas` uses."""

from typing import Final

FEEDS_MAX_COUNT: Final = 16
# How long a gateway tries to open the feeds, and how long it keeps those of a replica that is disconnected or silent.
REPLICA_OPEN_SECONDS: Final = 10.0
REPLICA_TIMEOUT_SECONDS: Final = 60.0
