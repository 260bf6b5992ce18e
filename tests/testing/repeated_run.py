"""Runs one seed twice in a new process, and prints both outcomes."""

import sys

if __name__ == "__main__":
    import hypercache.testing.few_slots  # noqa: F401 - must precede all imports that read the slot count
    from hypercache.testing.cluster.simulation import simulate_cluster
    from hypercache.testing.sim.seeds import prepare_process

    prepare_process()
    for _ in range(2):
        print(simulate_cluster(int(sys.argv[1]), 5, traced=True))
