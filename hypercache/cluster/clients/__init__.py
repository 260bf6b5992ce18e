"""The clients' view of the cluster: topology, pub/sub, tracking, and commands that act on all members."""
