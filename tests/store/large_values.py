"""Large values of every type, and small changes to them."""

COUNT = 3000
NUMBERS = [str(number) for number in range(COUNT)]

CHANGES: dict[str, tuple[list[str], list[list[str]]]] = {
    "list": (["rpush", "k", *NUMBERS], [["lpush", "k", "new"], ["rpop", "k"], ["lset", "k", "5", "five"]]),
    "hash": (["hset", "k", *NUMBERS], [["hset", "k", "0", "new"], ["hdel", "k", "2"], ["hincrby", "k", "4", "7"]]),
    "set": (["sadd", "k", *NUMBERS], [["sadd", "k", "new"], ["srem", "k", "5"]]),
    "zset": (["zadd", "k", *NUMBERS], [["zadd", "k", "7", "new"], ["zincrby", "k", "2", "1"], ["zpopmin", "k"]]),
    "stream": (["xadd", "k", "1-1", *NUMBERS], [["xadd", "k", "*", "f", "new"], ["xgroup", "create", "k", "g", "0"]]),
}
"""For each type: the command that creates a large value, and commands that make small changes to it."""
