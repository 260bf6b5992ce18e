"""Benchmarks. Results are ratios to a reference system measured in the same run on the same machine."""
