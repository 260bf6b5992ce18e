"""Command statistics: rates, latency, SLOWLOG, MONITOR and tracing."""
