"""The HTTP admin port: health probes, statistics and Prometheus metrics."""
