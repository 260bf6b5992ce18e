"""Lazy and active key expiry."""

from tests.store.stores import NOW, after, make, make_keyspace, never, store_of


def test_key_expires_on_access_at_its_deadline() -> None:
    store = make()
    store.put(b"k", b"v", NOW + 100)
    store.advance(NOW + 99)
    assert store.get(b"k") == b"v"
    store.advance(NOW + 100)
    assert store.get(b"k") is None
    assert (store.expired, len(store), store.volatile) == (1, 0, 0)
    assert (store.hits, store.misses) == (1, 1)


def test_an_expired_key_is_absent_to_every_operation() -> None:
    operations = {
        "get": None,
        "peek": None,
        "contains": False,
        "touch": False,
        "delete": False,
        "deadline": None,
        "idle_seconds": None,
        "memory_of": None,
        "record": None,
    }
    for name, absent in operations.items():
        store = make()
        store.put(b"k", b"v", NOW + 1)
        store.advance(NOW + 1)
        assert getattr(store, name)(b"k") == absent, name
        assert len(store) == 0, name
    store = make()
    store.put(b"k", b"v", NOW + 1)
    store.advance(NOW + 1)
    assert not store.set_deadline(b"k", NOW + 50)


def test_replace_of_an_expired_key_makes_one_without_a_deadline() -> None:
    store = make()
    store.put(b"k", b"v", NOW + 1)
    store.advance(NOW + 1)
    store.replace(b"k", b"w")
    assert store.deadline(b"k") == 0


def test_setting_a_past_deadline_deletes_the_key() -> None:
    store = make()
    store.put(b"k", b"v")
    assert store.set_deadline(b"k", NOW)
    assert not store.contains(b"k")
    assert not store.set_deadline(b"k", NOW + 1)


def test_active_expiry_finds_every_expired_key_in_bounded_steps() -> None:
    store = make()
    for number in range(5000):
        store.put(b"%d" % number, b"v", NOW + 1 + number % 2 * 10**9)
    store.advance(NOW + 10)
    steps = 0
    while len(store) > 2500:
        before = store.expired
        store.maintain(after(3))
        assert store.expired - before < 1000
        steps += 1
        assert steps < 1000
    assert store.expired == 2500
    assert steps > 2


def test_active_expiry_checks_its_time_budget_within_a_large_shard() -> None:
    store = make()
    keys = [b"%d{t}" % number for number in range(600)]
    for key in keys:
        store.put(key, b"v", NOW + 1)
    store.advance(NOW + 1)
    store.maintain(after(1))
    assert 0 < store.expired < len(keys)
    store.maintain(never)
    assert store.expired == len(keys)


def test_active_expiry_does_no_work_while_nothing_is_due() -> None:
    store = make()
    for number in range(5000):
        store.put(b"%d" % number, b"v", NOW + 1000)
    calls = 0

    def count() -> bool:
        nonlocal calls
        calls += 1
        return False

    store.advance(NOW + 999)
    store.maintain(count)
    assert calls == 0
    store.advance(NOW + 1000)
    store.maintain(count)
    assert len(store) == 0


def test_active_expiry_stops_early_if_few_keys_expired_but_eventually_finds_all() -> None:
    store = make()
    for number in range(100_000):
        # About 1,000 keys per slot: smaller slots are skipped entirely if nothing in them is due.
        store.put(b"%d{%d}" % (number, number % 97), b"v", NOW + (1 if number % 20 == 0 else 10**9))
    store.advance(NOW + 1)
    store.maintain(never)
    # 5% expired keys do not justify a full pass.
    assert 0 < store.expired < 1000
    rounds = 1
    while store.expired < 5000:
        store.maintain(never)
        rounds += 1
        assert rounds < 50


def test_active_expiry_notices_a_shortened_ttl() -> None:
    store = make()
    store.put(b"k", b"v", NOW + 1000)
    store.set_deadline(b"k", NOW + 10)
    store.advance(NOW + 10)
    store.maintain(never)
    assert store.expired == 1
    store.put(b"k", b"v", NOW + 1000)
    store.put(b"k", b"v", NOW + 20)
    store.advance(NOW + 20)
    store.maintain(never)
    assert store.expired == 2


def test_no_store_starves_while_another_has_much_to_expire() -> None:
    keyspace = make_keyspace()
    busy, other = store_of(keyspace, 0), store_of(keyspace, 1)
    for number in range(50_000):
        busy.put(b"%d" % number, b"v", NOW + 5)
    for number in range(10):
        other.put(b"%d" % number, b"v", NOW + 5)
    keyspace.advance(NOW + 5)
    for _ in range(20):
        keyspace.maintain(after(2))
    assert len(busy)
    assert not len(other)


def test_average_ttl_covers_only_keys_with_a_ttl() -> None:
    store = make()
    store.put(b"forever", b"v")
    assert store.average_ttl_ms() == 0
    for number in range(200):
        store.put(b"%d" % number, b"v", NOW + 1000 + number)
    assert 1000 <= store.average_ttl_ms() < 1200
