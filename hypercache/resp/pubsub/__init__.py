"""Push messages: Pub/Sub, keyspace notifications and client-side caching."""
