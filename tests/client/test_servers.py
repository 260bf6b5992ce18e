"""Parsing of server addresses and URLs."""

import pytest

from hypercache.client.servers import parse_servers
from hypercache.errors import ConfigurationError


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("10.0.0.1:7000", ("10.0.0.1", 7000)),
        ("cache.example.com", ("cache.example.com", 6379)),
        ("[::1]:7000", ("::1", 7000)),
        ("[::1]", ("::1", 6379)),
        ("::1", ("::1", 6379)),
        ("redis://cache", ("cache", 6379)),
        ("redis://[::1]:7000", ("::1", 7000)),
        ("unix:/run/cache.sock", ("/run/cache.sock", 0)),
        ("unix:///run/cache.sock", ("/run/cache.sock", 0)),
    ],
)
def test_forms_of_one_address(text, address):
    assert parse_servers(text).addresses == (address,)


def test_url_gives_tls_credentials_and_database():
    said = parse_servers("rediss://ada:a%40b@cache:7000/3")
    assert (said.is_secure, said.user, said.password, said.database) == (True, "ada", "a@b", 3)
    assert parse_servers("redis://:secret@cache/accounts").database == "accounts"
    assert parse_servers("redis://cache?db=2").database == 2


def test_comma_separated_addresses():
    assert parse_servers("a:1, b:2", "a:1").addresses == (("a", 1), ("b", 2))


@pytest.mark.parametrize(
    ("texts", "cause"),
    [
        (["http://cache"], "not a cache address"),
        (["a:b"], "not a valid address"),
        (["a:70000"], "not a valid address"),
        (["redis://:secret@a:port"], "not a valid address"),
        (["redis://a?ssl_cert_reqs=none"], "ssl_cert_reqs"),
        ([""], "no server"),
        (["redis://a", "rediss://b"], "use TLS"),
    ],
)
def test_invalid_address_is_refused_without_leaking_the_password(texts, cause):
    with pytest.raises(ConfigurationError, match=cause) as caught:
        parse_servers(*texts)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "url",
    [
        *(f"redis://ops:{head}{mark}tail@host" for head in ("hunter2", "2222", "hunter2@x") for mark in "/?#[, "),
        "valkey://ops:hunter2@host",
        "ops:hunter2@host:6379",
        "redis://ops:hunter2",
        "redis://ops:hunter2\N{ACCOUNT OF}@host",
    ],
)
def test_malformed_url_is_refused_without_showing_its_password(url):
    with pytest.raises(ConfigurationError) as caught:
        parse_servers(url)
    assert [part for part in ("hunter2", "2222", "tail") if part in str(caught.value)] == []
