"""Cluster membership: discovery, failure detection, the control plane and the cluster topology."""
