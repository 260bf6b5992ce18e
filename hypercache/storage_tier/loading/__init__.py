"""Keys that nobody has, fetched from where they come from (docs/guide/loading.md)."""
