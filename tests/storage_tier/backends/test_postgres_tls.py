"""The TLS mode with which the PostgreSQL backend connects."""

import psycopg
import pytest

from hypercache.storage_tier.backends.postgres_session import Session


@pytest.mark.parametrize(
    ("query", "mode"), [("", None), ("?sslrootcert=ca.pem", "verify-full"), ("?sslrootcert=ca.pem&sslmode=verify-ca", "verify-ca")]
)
def test_a_ca_implies_the_check_of_the_host_name(monkeypatch, query, mode):
    for name in ("PGSSLMODE", "PGSSLROOTCERT"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(psycopg, "connect", lambda **options: options)
    assert Session(f"postgresql://db.example/cache{query}", 1)._connect().get("sslmode") == mode
