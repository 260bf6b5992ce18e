"""Composition roots of the process roles: cache node, proxy and storage node."""
