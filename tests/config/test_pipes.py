"""Files that deliver their content once."""

import os
from typing import TYPE_CHECKING

import pytest

from hypercache.caching._tokens import TokenSource
from hypercache.config import pipes, read_settings

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path


@pytest.fixture
def piped(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], str]]:
    """Return a function that does what the shell's ``<(echo text)`` does."""
    monkeypatch.setattr(pipes.PIPES, "delivered", {})
    descriptors = []

    def pipe(text: str) -> str:
        reader, writer = os.pipe()
        os.write(writer, text.encode())
        os.close(writer)
        descriptors.append(reader)
        return f"/dev/fd/{reader}"

    yield pipe
    for each in descriptors:
        os.close(each)


def test_a_configuration_and_its_secrets_can_be_read_again(piped: Callable[[str], str]) -> None:
    path = piped(f'[resp]\npassword_file = "{piped("one")}"\nsecond_password_file = "{piped("two")}"\n')
    for _ in range(2):
        resp = read_settings(path).settings.resp
        assert (resp.password, resp.second_password) == ("one", "two")


def test_a_reused_descriptor_is_read_again(piped: Callable[[str], str]) -> None:
    path, other = piped("one"), piped("two")
    assert pipes.PIPES.read(path) == b"one"
    os.dup2(*(int(each.rpartition("/")[2]) for each in (other, path)))
    assert pipes.PIPES.read(path) == b"two"


@pytest.mark.parametrize(
    ("is_running", "reason"), [(False, "whose writer has not finished within 0 s"), (True, "a pipe is read only at the start")]
)
def test_a_pipe_without_a_writer_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_running: bool, reason: str) -> None:
    os.mkfifo(tmp_path / "pipe")
    monkeypatch.setattr(pipes, "_WAIT_SECONDS", 0)
    monkeypatch.setattr(pipes.PIPES, "may_wait", not is_running)
    (fault,) = read_settings(None, [f"resp.password_file={tmp_path / 'pipe'}"]).faults
    assert reason in fault


def test_a_token_from_a_pipe_is_kept(piped: Callable[[str], str]) -> None:
    source = TokenSource(piped("token"))
    assert [source.fetch(), source.fetch()] == [b"token"] * 2
