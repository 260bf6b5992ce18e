"""Random commands that move large values between three keys of three databases, and swap the databases."""

MEMBERS = [f"member:{number}" for number in range(400)]
KEYS = ("a", "b", "c")
DATABASES_COUNT = 3


def create(key, label="x"):
    """Return the command that makes a large list."""
    return ("RPUSH", key, *MEMBERS, label, "padding" * 1200)


def random_command(rng):
    key, other = rng.sample(KEYS, 2)
    one, another = rng.sample(range(DATABASES_COUNT), 2)
    choices = {
        create(key, rng.random()): 5,
        ("RPUSH", key, rng.random()): 6,
        ("LPOP", key): 1,
        ("SET", f"small:{key}", rng.random()): 3,
        ("DEL", rng.choice((key, f"small:{key}"))): 2,
        ("EXPIRE", key, rng.choice((1, 1000, 2000))): 2,
        ("PERSIST", key): 1,
        ("RENAME", key, other): 8,
        ("MOVE", key, one): 4,
        ("SWAPDB", one, another): 3,
        ("SELECT", one): 2,
        ("FLUSHDB",): 0.5,
    }
    return rng.choices(list(choices), list(choices.values()))[0]


def contents(keyspace):
    """Return the value, deadline and stamp of each key, by database."""
    stores = [keyspace.by_index(number) for number in range(DATABASES_COUNT)]
    records = [{key: store.record(key) for key in list(store.keys())} for store in stores]
    return [{key: (each.value, each.deadline, each.stamp) for key, each in some.items() if each} for some in records]
