"""The control plane: a node's member of the Raft group, and what follows the cluster state."""
