"""Server URLs whose passwords contain reserved characters."""

import pytest

from hypercache.errors import ConfigurationError
from hypercache.storage_tier.backends.urls import server_url

SCHEMES = ("redis://", "unix://", "postgresql://")


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("redis://:pa#ss@host:6379/0", "redis://:pa%23ss@host:6379/0"),
        ("redis://:pa/ss@[::1]:6379/0", "redis://:pa%2Fss@[::1]:6379/0"),
        ("redis://:12/3@host", "redis://:12%2F3@host"),
        ("redis://ann:p@ss?@host:1", "redis://ann:p%40ss%3F@host:1"),
        ("redis://:100%@host", "redis://:100%25@host"),
        ("unix://:a#b@/run/redis.sock?db=1", "unix://:a%23b@/run/redis.sock?db=1"),
        ("postgresql://ann:p#w@host/db?application_name=me@here", "postgresql://ann:p%23w@host/db?application_name=me@here"),
        (" Redis://host ", "redis://host"),
    ],
)
def test_a_password_may_have_any_characters(written: str, meant: str) -> None:
    assert server_url(written, SCHEMES, "redis://HOST") == meant


@pytest.mark.parametrize(
    "url",
    [
        "redis://:a%23b@host:6379/0",
        "redis://host",
        "unix:///run/redis.sock?db=1",
        "postgresql:///db?host=/run&user=a@b",
        "postgresql://host:5432/db?application_name=me@here",
        "postgresql://ann:secret@one:5432,two:5432/db",
    ],
)
def test_valid_url_is_unchanged(url: str) -> None:
    assert server_url(url, SCHEMES, "redis://HOST") == url


@pytest.mark.parametrize("url", ["", "http://ann:secret@host", "redis://ann:secret@host:port", "host:6379"])
def test_invalid_url_is_rejected_without_revealing_its_password(url: str) -> None:
    with pytest.raises(ConfigurationError, match=r"^storage\.url .*redis://HOST") as caught:
        server_url(url, SCHEMES, "redis://HOST")
    assert "secret" not in str(caught.value)
