"""Keys that nobody has, fetched from where they come from (docs/loading.md)."""
