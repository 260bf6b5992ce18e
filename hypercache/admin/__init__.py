"""The HTTP admin port: health probes, statistics, Prometheus metrics and the dashboard."""
