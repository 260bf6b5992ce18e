"""Cluster commands: CLUSTER, WAIT, and the management of nodes and stores."""
