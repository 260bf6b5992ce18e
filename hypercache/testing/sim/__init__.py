"""Simulated clock, disk and network."""
