"""Near cache: values cached in a proxy, and their invalidation."""
