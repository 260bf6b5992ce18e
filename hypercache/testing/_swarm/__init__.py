"""The swarm simulation: each seed draws its own stores, workloads, faults and operator actions for a cluster of whole nodes."""
