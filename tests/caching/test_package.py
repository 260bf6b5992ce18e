"""The folder hypercache/caching works as a package of its own."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from hypercache import cached
from hypercache import limits as server_limits
from hypercache.caching import limits

FOLDER = Path(limits.__file__).parent

ALONE = """
import importlib, os, pkgutil, select, sys
import redis.asyncio
sys.modules.update(dict.fromkeys(["hypercache", "twisted", "cachetools", "fcntl", "resource"]))
del os.register_at_fork, os.fork, select.poll, select.epoll
import hypercache_caching
for module in pkgutil.iter_modules(hypercache_caching.__path__):
    importlib.import_module(f"hypercache_caching.{module.name}")
from hypercache_caching import *
print(cached(ttl=1, name="f")(lambda number: number).key(1))
"""


def run(program: str, directory: Path) -> tuple[str, str]:
    done = subprocess.run([sys.executable, "-c", program], cwd=directory, capture_output=True, text=True, check=False)
    return done.stdout, done.stderr


@pytest.mark.medium
def test_folder_imports_under_another_name_without_the_server_and_without_posix(tmp_path: Path) -> None:
    shutil.copytree(FOLDER, tmp_path / "hypercache_caching")
    assert run(ALONE, tmp_path) == (f"{cached(ttl=1, name='f')(lambda number: number).key(1)}\n", "")


def test_longest_lease_is_that_of_the_server() -> None:
    assert limits.FILL_LEASE_MAX_SECONDS == server_limits.FILL_LEASE_MAX_SECONDS


@pytest.mark.slow
def test_mypy_accepts_the_calls_of_all_kinds_of_method(tmp_path: Path) -> None:
    shutil.copytree(FOLDER, tmp_path / "hypercache" / "caching")
    shutil.copy(Path(__file__).with_name("typed_calls.py"), tmp_path)
    (tmp_path / "hypercache" / "__init__.py").touch()
    program = (
        "from mypy.main import main; main(args=['--strict', '--follow-imports=silent', '--no-error-summary', 'typed_calls.py'])"
    )
    assert run(program, tmp_path) == ("", "")
