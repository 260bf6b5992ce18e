"""What a plug-in needs for indexes, eviction policies, conflict resolvers, loaders and storage backends."""

from hypercache.changes.version_vectors import Version
from hypercache.storage_tier import StoredRecord
from hypercache.storage_tier.loading.read_through import Loaded
from hypercache.store import Candidate
from hypercache.store.types import Encoded
from hypercache.store_plugins import StoreView, Subscription, state_of

__all__ = [
    "Candidate",
    "Encoded",
    "Loaded",
    "StoreView",
    "StoredRecord",
    "Subscription",
    "Version",
    "state_of",
]
