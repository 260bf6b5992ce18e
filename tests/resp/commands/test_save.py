"""SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE, SHUTDOWN."""

from typing import TYPE_CHECKING

import pytest

from tests.resp.exchange import NOW_MS, EngineClient

if TYPE_CHECKING:
    from collections.abc import Callable


class Saver:
    """Stub that records snapshot and shutdown requests."""

    def __init__(self, mode: str) -> None:
        self.mode = mode
        self.saving = False
        self.fault = ""
        self.last_save_ms = 1_234_567_890
        self.asked: list[tuple[Callable[[str | None], None] | None, bool]] = []
        self.stopped: list[bool | None] = []

    def save(self, told: Callable[[str | None], None] | None = None, *, hurried: bool = False) -> None:
        self.saving = True
        self.asked.append((told, hurried))

    def shutdown(self, save: bool | None) -> None:
        self.stopped.append(save)


def client_with(mode: str) -> tuple[EngineClient, Saver]:
    client, saver = EngineClient(), Saver(mode)
    client.server.local.saving = saver
    return client, saver


def test_save_replies_when_the_snapshot_completes_or_fails() -> None:
    client, saver = client_with("snapshot")
    for fault, reply in ((None, b"+OK\r\n"), ("the disk is full", b"-ERR the disk is full\r\n")):
        assert client.run("save") == b""
        told, hurried = saver.asked.pop()
        assert hurried
        assert told is not None
        told(fault)
        assert client.raw(b"") == reply
        assert client.run("save").startswith(b"-ERR Background save already in progress")
        saver.saving = False


def test_bgsave_starts_a_snapshot_and_schedule_queues_another() -> None:
    client, saver = client_with("snapshot")
    assert client.run("bgsave") == b"+Background saving started\r\n"
    assert client.run("bgsave") == b"-ERR Background save already in progress\r\n"
    assert client.run("bgsave", "schedule") == b"+Background saving scheduled\r\n"
    assert saver.asked == [(None, False), (None, False)]
    assert client.run("bgsave", "soon").startswith(b"-ERR syntax error")
    assert client.run("bgsave", "schedule", "twice").startswith(b"-ERR syntax error")


def test_bgrewriteaof_requires_log_mode() -> None:
    client, saver = client_with("log")
    assert client.run("bgrewriteaof") == b"+Background append only file rewriting started\r\n"
    assert client.run("bgrewriteaof") == b"+Background append only file rewriting scheduled\r\n"
    assert len(saver.asked) == 2
    client, saver = client_with("snapshot")
    assert client.run("bgrewriteaof").startswith(b'-ERR not available with persistence.mode = "snapshot"')
    assert saver.asked == []


@pytest.mark.parametrize("command", ["save", "bgsave", "bgrewriteaof"])
@pytest.mark.parametrize("mode", ["none", "storage"])
def test_save_commands_fail_without_local_persistence(command: str, mode: str) -> None:
    client, saver = client_with(mode)
    assert client.run(command).startswith(f'-ERR not available with persistence.mode = "{mode}"'.encode())
    assert saver.asked == []
    assert EngineClient().run(command).startswith(b"-ERR not available with")


def test_lastsave_is_unix_seconds() -> None:
    client, _ = client_with("snapshot")
    assert client.run("lastsave") == b":1234567\r\n"
    assert EngineClient().run("lastsave") == b":%d\r\n" % (NOW_MS // 1000)


@pytest.mark.parametrize(
    ("words", "save"),
    [((), None), (("save",), True), (("NOSAVE",), False), (("nosave", "now", "force"), False)],
)
def test_shutdown_stops_the_node_without_a_reply(words: tuple[str, ...], save: bool | None) -> None:
    client, saver = client_with("snapshot")
    assert client.run("shutdown", *words) == b""
    assert client.session.closing
    assert saver.stopped == [save]


def test_invalid_shutdown_does_not_stop_the_node() -> None:
    client, saver = client_with("none")
    for words in (("save", "nosave"), ("later",)):
        assert client.run("shutdown", *words).startswith(b"-ERR syntax error")
    assert client.run("shutdown", "save").startswith(b"-ERR not available with")
    assert saver.stopped == []
    assert not client.session.closing


def test_save_is_refused_in_a_transaction() -> None:
    client, saver = client_with("snapshot")
    client.run("multi")
    assert client.run("save") == b"-ERR Command not allowed inside a transaction\r\n"
    assert client.run("exec").startswith(b"-EXECABORT ")
    assert saver.asked == []
