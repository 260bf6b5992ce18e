"""The proxy: routing, hedging and caching (docs/guide/proxy.md)."""
