"""The distribution name: `hypercache` on PyPI is an unrelated package."""

import re
import shlex
import sys
import tomllib
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.testing import MemoryReactorClock

from hypercache.access._factories import check_authenticators
from hypercache.config import load_settings
from hypercache.errors import ConfigurationError
from hypercache.net.tracing.spans import make_exporter
from hypercache.storage_tier.backends.postgres_backend import PostgresBackendFactory
from hypercache.storage_tier.backends.redis_backend import RedisBackendFactory
from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from collections.abc import Callable

PLACES = (
    "hypercache",
    "packages",
    "docs",
    "etc",
    "examples",
    "benchmarks",
    "README.md",
    "CONTRIBUTING.md",
    "CHANGELOG.md",
    "Makefile",
)
WRONG_DISTRIBUTION = re.compile(r"""hypercache(\[|[<>=]=)|(?<!un)install [^`\n]*\bhypercache(?![-/.\w])""")
PAGE = (ROOT / "docs" / "guide" / "installing.md").read_text()


@pytest.mark.medium
def test_no_text_recommends_installing_the_unrelated_package() -> None:
    files = [path for place in PLACES for path in ((ROOT / place).rglob("*") if (ROOT / place).is_dir() else [ROOT / place])]
    texts = [path.read_text() for path in files if path.suffix in {".py", ".md", ".toml", ""} and path.is_file()]
    assert len(texts) > 400
    told = [line for text in texts for line in text.splitlines() if WRONG_DISTRIBUTION.search(line)]
    assert [line for line in told if "never `pip install hypercache`" not in line] == []


def _storage(factory: Any, backend: str, url: str) -> Callable[[], object]:
    settings = load_settings("", [f"storage.backend={backend}", f"storage.url={url}"])
    return lambda: factory().backend(settings, MemoryReactorClock())


def _exporter() -> object:
    return make_exporter(load_settings("", ["tracing.export=otlp"]).tracing, reactor=MemoryReactorClock(), node_id=1)


@pytest.mark.parametrize(
    ("extra", "module", "start"),
    [
        ("redis", "redis", _storage(RedisBackendFactory, "redis", "redis://127.0.0.1")),
        ("postgres", "psycopg", _storage(PostgresBackendFactory, "postgres", "postgresql://u@127.0.0.1/d")),
        ("jwt", "jwt", lambda: check_authenticators(load_settings("", ["resp.authenticators=jwt"]), {})),
        ("otel", "opentelemetry.sdk.trace", _exporter),
    ],
)
def test_missing_extra_is_reported_with_its_pip_command(
    monkeypatch: pytest.MonkeyPatch, extra: str, module: str, start: Callable[[], object]
) -> None:
    for user in ("hypercache.net.tracing.otlp", "hypercache.access._jwt"):
        monkeypatch.delitem(sys.modules, user, raising=False)
    monkeypatch.setitem(sys.modules, module, None)
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    command = shlex.join(["pip", "install", *(requirement.partition(">")[0] for requirement in extras[extra])])
    with pytest.raises(ConfigurationError, match=re.escape(command)):
        start()
    assert f"`{command}`" in PAGE
