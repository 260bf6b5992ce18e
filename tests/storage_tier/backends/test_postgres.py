"""PostgreSQL backend with poolers, standbys, restarts, restricted roles and legacy encodings."""

import contextlib
import os
import signal
import time
from typing import TYPE_CHECKING, Any

import psycopg
import pytest

from hypercache.config import load_settings
from hypercache.errors import BackendRefusedError, BackendUnavailableError
from hypercache.storage_tier import StoredRecord
from hypercache.storage_tier.backends.postgres_backend import PostgresEngine
from hypercache.storage_tier.backends.postgres_statements import script
from tests.conftest import free_port, wait_until
from tests.storage_tier.servers import Postgres, pgbouncer

if TYPE_CHECKING:
    from collections.abc import Iterator

TIMEOUT_SECONDS = 20.0


@contextlib.contextmanager
def engine_at(url: str, timeout_seconds: float = TIMEOUT_SECONDS) -> Iterator[PostgresEngine]:
    engine = PostgresEngine(url, timeout_seconds=timeout_seconds)
    engine.open()
    try:
        yield engine
    finally:
        engine.close()


def record(key: bytes, value: bytes | None = b"v", stamp: int = 5, store: str = "s") -> StoredRecord:
    return StoredRecord(store, key, value, 0, stamp)


def administer(url: str, *statements: str) -> None:
    with psycopg.connect(url, autocommit=True) as connection:
        for statement in statements:
            connection.execute(statement)


@pytest.fixture
def database(postgres_url: str, request: pytest.FixtureRequest) -> str:
    """Return the URL of an empty database."""
    name = f"d{free_port()}"
    administer(postgres_url, f"CREATE DATABASE {name} {getattr(request, 'param', '')}")
    return postgres_url.replace("/postgres", f"/{name}")


@pytest.mark.medium
def test_backend_works_through_a_transaction_mode_pooler(database: str) -> None:
    with pgbouncer(database) as url, engine_at(url) as one, engine_at(url) as other:
        for number in range(20):
            for engine in (one, other):
                records = [record(b"%d:%d" % (number, at), bytes(at)) for at in (0, 1, 5000, 2_000_000)]
                engine.write(records)
                assert engine.read("s", [each.key for each in records]) == records
                engine.set_floor("other", number + 1)
                assert engine.floors() == {"other": number + 1}
                engine.collect(0, 100)
        one.write([record(b"%d" % number) for number in range(5000)])
        assert other.read("s", [b"4999"]) == [record(b"4999")]
    # No temporary tables remain for other users of the pool.
    with psycopg.connect(database) as connection:
        assert connection.execute("SELECT count(*) FROM pg_class WHERE relpersistence = 't'").fetchone() == (0,)


@pytest.mark.medium
def test_backend_fails_over_from_a_read_only_server(database: str) -> None:
    new = Postgres()
    try:
        host, _, name = database.partition("@")[2].partition("/")
        url = f"postgresql://hypercache@{host},127.0.0.1:{new.port}/{name}"
        administer(new.url, f"CREATE DATABASE {name}")
        with engine_at(new.url.replace("/postgres", f"/{name}")), engine_at(url) as engine:
            engine.write([record(b"k", b"before")])
            assert engine.read("s", [b"k"]) == [record(b"k", b"before")]
            # Make the existing connections read-only too.
            administer(database, f"ALTER DATABASE {name} SET default_transaction_read_only = on")
            for session in (engine._writing, engine._reading):
                session.execute("SET default_transaction_read_only = on")
            engine.write([record(b"k", b"after", 6)])
            time.sleep(1.0)
            assert engine.read("s", [b"k"]) == [record(b"k", b"after", 6)]
            engine.write([record(b"k", None, 7)])
        with engine_at(new.url.replace("/postgres", f"/{name}")) as engine:
            assert engine.read("s", [b"k"]) == [record(b"k", None, 7)]
    finally:
        new.stop()


def test_lost_connections_reconnect_without_an_error(database: str) -> None:
    with engine_at(database) as engine:
        engine.write([record(b"k")])
        assert engine.read("s", [b"k"]) == [record(b"k")]
        # Drop the connections, as a restart would.
        administer(database, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid()")
        engine.write([record(b"k", b"again", 6)])
        assert engine.read("s", [b"k"]) == [record(b"k", b"again", 6)]


@pytest.mark.parametrize("database", ["ENCODING 'SQL_ASCII' TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C'"], indirect=True)
def test_sql_ascii_database_stores_and_collects_records(database: str) -> None:
    with engine_at(database) as engine:
        engine.write([record(b"old", store="caf\xe9"), record(b"new", stamp=9, store="caf\xe9")])
        engine.set_floor("caf\xe9", 7)
        assert engine.floors() == {"caf\xe9": 7}
        while engine.collect(0, 10):
            pass
        assert engine.read("caf\xe9", [b"old", b"new"]) == [None, record(b"new", stamp=9, store="caf\xe9")]
    with psycopg.connect(database) as connection:
        assert connection.execute("SELECT count(*) FROM hypercache_records").fetchone() == (1,)


def test_role_without_create_privilege_uses_existing_tables(database: str) -> None:
    role = f"r{free_port()}"
    administer(database, "REVOKE CREATE ON SCHEMA public FROM PUBLIC", f"CREATE ROLE {role} LOGIN")
    url = database.replace("hypercache@", f"{role}@")
    with pytest.raises(BackendRefusedError, match=f'GRANT CREATE ON SCHEMA "public" TO "{role}"'), engine_at(url):
        pass
    with psycopg.connect(database) as connection:
        connection.execute(script())
    administer(database, f"GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {role}")
    long = record(b"long", bytes(3_000_000))
    with engine_at(url) as engine:
        engine.write([long])
        assert engine.read("s", [b"long"]) == [long]
    # With the schema of an earlier release, a large value is stored in one row.
    administer(database, "DROP TABLE hypercache_parts")
    with engine_at(url) as engine:
        engine.write([record(b"long", bytes(3_000_000), 6)])
        assert engine.read("s", [b"long"]) == [record(b"long", bytes(3_000_000), 6)]


def test_missing_database_or_role_is_a_permanent_error(postgres_url: str) -> None:
    for url, words in (
        (postgres_url + "x", 'database "postgresx" does not exist'),
        (postgres_url.replace("hypercache@", "nobody@"), 'role "nobody" does not exist'),
    ):
        with pytest.raises(BackendRefusedError, match=words), engine_at(url):
            pass


def test_large_values_are_written_in_chunks(database: str) -> None:
    with engine_at(database) as engine:
        values = [os.urandom(size) for size in (1 << 19, (1 << 19) + 1, 3 << 20)]
        records = [record(b"%d" % number, value) for number, value in enumerate(values)]
        engine.write(records)
        assert engine.read("s", [b"0", b"1", b"2"]) == records
        engine.write([record(b"2", b"short", 6), record(b"1", None, 6)])
        assert engine.read("s", [b"0", b"1", b"2"]) == [records[0], record(b"1", None, 6), record(b"2", b"short", 6)]
        # Rewriting an older version changes nothing.
        engine.write([records[2]])
        while engine.collect(0, 10):
            pass
        assert engine._writing.run(lambda: engine._writing.execute("SELECT count(*) FROM hypercache_parts").fetchone()) == (0,)


@pytest.mark.medium
def test_sweep_scans_a_limited_number_of_records_per_call(database: str) -> None:
    with engine_at(database) as engine:
        engine.write([record(b"%d" % number, stamp=9 if number % 500 else 5) for number in range(3000)])
        engine.set_floor("s", 7)
        administer(database, "ANALYZE")

        def left() -> int:
            return engine._reading.run(lambda: engine._reading.execute("SELECT count(*) FROM hypercache_records").fetchone())[0]

        rounds, before = 0, left()
        while engine.collect(0, 100):
            rounds += 1
            assert before - left() <= 6
        assert 30 <= rounds <= 32
        assert left() == 2994


@pytest.mark.long
def test_sweep_of_four_million_records_has_no_slow_step(database: str) -> None:
    with engine_at(database, 300.0) as engine:
        fill = """
            INSERT INTO hypercache_records SELECT 's', n / 250, decode('00' || lpad(to_hex(n), 8, '0'), 'hex'), NULL, 'v', 0,
            decode(lpad(to_hex(n % 1000000), 32, '0'), 'hex') FROM generate_series(1, 4000000) n
        """
        engine._writing.run(lambda: engine._writing.execute(fill))
        engine.set_floor("s", 1)
    with engine_at(database, 2.0) as engine:
        longest = 0.0
        begin = time.monotonic()
        while engine.collect(0, 1000):
            longest = max(longest, time.monotonic() - begin)
            begin = time.monotonic()
        assert longest < 1.0


@pytest.mark.trial
def test_paused_server_times_out_and_is_used_again_when_resumed() -> None:
    server = Postgres()
    try:
        with engine_at(server.url, 1.0) as engine:
            engine.write([record(b"k")])
            assert engine.read("s", [b"k"]) == [record(b"k")]
            with stopped(server):
                work: Any
                for work in (lambda: engine.write([record(b"k")]), lambda: engine.read("s", [b"k"])):
                    for _ in range(2):
                        begin = time.monotonic()
                        with pytest.raises(BackendUnavailableError, match=r"within 1 seconds|timeout"):
                            work()
                        assert time.monotonic() - begin < 10.0

            def goes_on() -> bool:
                # On a busy machine any request may hit the 1 s timeout.
                with contextlib.suppress(BackendUnavailableError):
                    engine.write([record(b"k", b"again", 6)])
                    return engine.read("s", [b"k"]) == [record(b"k", b"again", 6)]
                return False

            wait_until(goes_on, what="a server that is used again")
    finally:
        server.stop()


@contextlib.contextmanager
def stopped(server: Postgres) -> Iterator[None]:
    """Pause a server and its connection processes with SIGSTOP."""
    processes = [server.process.pid, *server.children()]
    for process in processes:
        os.kill(process, signal.SIGSTOP)
    try:
        yield
    finally:
        for process in processes:
            os.kill(process, signal.SIGCONT)


@pytest.mark.trial
def test_128_mib_value_fits_within_the_default_timeout(database: str) -> None:
    value = os.urandom(1 << 20) * 128
    with engine_at(database, load_settings().storage.timeout) as engine:
        engine.write([record(b"before"), record(b"large", value), record(b"next")])
        assert engine.read("s", [b"before", b"next"]) == [record(b"before"), record(b"next")]
        assert engine.read("s", [b"large"]) == [record(b"large", value)]
