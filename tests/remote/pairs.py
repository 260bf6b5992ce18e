"""A simulated source and its standby."""

from tests.harness.regions import LISTEN, regions

LIBRARY = "#!lua name=lib\nredis.register_function{function_name='one', callback=function() return 1 end, flags={'no-writes'}}"


def ask(cluster, *command):
    return cluster.ask(cluster.running()[0], *command)


def in_store(cluster, store, *command):
    return cluster.client(cluster.running()[0], store).ask(*command)


def remote(cluster, *arguments):
    return ask(cluster, "HYPERCACHE.REMOTE", *arguments)


def text(value):
    return value.decode() if isinstance(value, bytes) else value


def fields(reply):
    return {text(name): text(value) for name, value in zip(reply[::2], reply[1::2], strict=True)}


def status(cluster, *arguments):
    """Return the rows of STATUS by store."""
    return {row["store"]: row for row in map(fields, remote(cluster, "STATUS", *arguments))}


def states(cluster):
    return {row["state"] for row in status(cluster).values()} - {"not-copied"}


def wait_for(cluster, state, seconds=30.0):
    cluster.wait(lambda: states(cluster) == {state}, seconds, 0.05)


def catch_up(source):
    """Wait until the standby has all writes so far."""

    def is_level():
        rows = [row for row in status(source).values() if row["state"] != "not-copied"]
        return all((row["state"], row["lag-ms"], row["lag-keys"]) == ("in-sync", 0, 0) for row in rows)

    source.wait(is_level, 30.0, 0.05)


def pair(source_size=1, standby_size=1, *settings):
    """Return two clusters that are paired as ``dr``."""
    source, standby = regions(source_size, standby_size, settings=(LISTEN, *settings))
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    catch_up(source)
    return source, standby
