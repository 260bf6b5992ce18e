"""Trials of two real clusters, one of which is the standby of the other."""
