"""The compiled containers of tombstones behave like a dict and a deque."""

import random
from collections import deque

import pytest

from hypercache.core._compiled import KeyStamps, StampQueue

KEYS = [b"", b"\0", b"k" * 238, b"k" * 239, b"k" * 5000, b"k" * 300_000, *(b"%d" % number for number in range(300))]
STAMPS = [0, 1, 1 << 63, 1 << 64, (1 << 127) + 5, (1 << 128) - 1]


@pytest.mark.parametrize("seed", range(3))
def test_key_stamps_equal_a_dict(seed: int) -> None:
    rng, stamps, model = random.Random(seed), KeyStamps(), {}
    for step in range(3000):
        key = rng.choice(KEYS)
        if rng.random() < (0.8 if step < 1500 else 0.05):
            stamps[key] = model[key] = rng.choice(STAMPS)
        elif key in model:
            assert stamps[key] == model[key]
            del stamps[key], model[key]
        else:
            for operation in (stamps.__getitem__, stamps.__delitem__):
                with pytest.raises(KeyError):
                    operation(key)
        assert (len(stamps), key in stamps, stamps.get(key, -1)) == (len(model), key in model, model.get(key, -1))
    assert sorted(stamps) == sorted(model)
    assert KeyStamps(stamps.items()) == model


@pytest.mark.parametrize("seed", range(3))
def test_a_stamp_queue_equals_a_deque(seed: int) -> None:
    rng, queue, model = random.Random(seed), StampQueue(), deque()
    for step in range(4000):
        if not model or rng.random() < (0.7 if step % 2000 < 1000 else 0.2):
            entry = rng.choice(KEYS), rng.choice(STAMPS)
            queue.append(entry)
            model.append(entry)
        else:
            assert queue[0] == queue.popleft() == model.popleft()
        if step == 2500:
            assert list(queue) == list(model)
            queue.clear()
            model.clear()
        assert len(queue) == len(model)
    queue.clear()
    with pytest.raises(IndexError):
        queue.popleft()
