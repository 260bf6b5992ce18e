"""Clusters for tests: one interface, with simulated nodes or real processes."""
