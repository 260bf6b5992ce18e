"""The proxy: routing, read coalescing, hedging and caching (docs/guide/proxy.md)."""
