"""The swarm simulation: each seed draws its own stores, workloads, faults and operator actions for a cluster of whole nodes.

To extend it, add a class, which then meets all the others:

- a `Workload`, which is a group of keys with a write, a read and a rule, to ``WORKLOADS`` in `load`;
- a `Fault`, or an `Action` for an operator's command, to ``FAULTS`` in `faults.nemesis`;
- a `Check` to ``CHECKS`` in `simulation`.

It does not cover CPU time or promotions.
"""
