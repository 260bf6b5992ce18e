"""Loading of missing keys from an origin (docs/guide/loading.md)."""
