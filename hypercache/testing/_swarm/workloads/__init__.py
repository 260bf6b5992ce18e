"""What clients do, and what they must see. `hypercache.testing._swarm.load` lists the workloads."""
