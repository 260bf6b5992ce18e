"""The clients' requests and their rules. `hypercache.testing._swarm.load` lists the workloads."""
