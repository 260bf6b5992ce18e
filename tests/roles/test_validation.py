"""Settings validation: `hypercache config validate` and start-up report the same errors, all at once."""

import signal
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from click.testing import CliRunner
from twisted.internet.testing import MemoryReactorClock

from hypercache.cli import main
from hypercache.config import read_settings
from hypercache.roles.settings.validation import validation_errors
from hypercache.tap import Options, makeService

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture(autouse=True)
def signals() -> Iterator[None]:
    """Restore the signal mask. Start-up blocks signals, and servers of later tests would inherit that and never stop."""
    held = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    yield
    signal.pthread_sigmask(signal.SIG_SETMASK, held)


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Work in an empty folder."""
    monkeypatch.chdir(tmp_path)
    return tmp_path


def errors_in(text: str, role: str = "node") -> list[str]:
    Path("node.toml").write_text(text)
    return validation_errors(read_settings("node.toml"), role, MemoryReactorClock())


@pytest.mark.parametrize(
    "text",
    [
        "",
        '[memory]\npolicy = "LRU"\n',
        '[memory]\npolicy = "AllKeys-LFU"\n',
        '[security]\nauth = "None"\n',
        '[security]\nauth = "HMAC"\nkey_file = "keys"\n',
        '[resp]\nlisten = "OFF"\n',
        '[resp]\nlisten = "localhost:0"\nadvertise = "cache1"\n',
        '[cluster]\njoin = [" localhost:7379 "]\n',
        '[node]\nadvertise = "cache1.example.org:7379"\n',
        '[rate]\nper_second = 5.0\ncosts = ["Heartbeat=1"]\n',
        '[tracing]\nsample = 1.0\nexport = "Console"\n',
        '[persistence]\nmode = "Snapshot"\nsnapshot_after = "300 1"\n',
    ],
)
def test_valid_settings_have_no_errors(folder: Path, text: str) -> None:
    CliRunner().invoke(main, ["keygen", "keys"])
    assert errors_in(text) == []


@pytest.mark.parametrize(
    ("text", "expected_text"),
    [
        ('[memory]\npolicy = "lur"\n', "node.toml:2: memory.policy = 'lur' is unknown; known are: "),
        ('[security]\nauth = "hmca"\n', "known are: hmac, mtls, none; did you mean hmac?"),
        ('[security]\nauth = "hmac"\n', "node.toml:2: security.auth = 'hmac' needs security.key_file"),
        ('[security]\nauth = "hmac"\nkey_file = "kyes"\n', "node.toml:3: security.key_file: kyes is missing; did you mean keys?"),
        (
            '[security]\nauth = "hmac"\nkey_file = "keys"\nsigning = false\n',
            "node.toml:4: security.signing = false requires TLS",
        ),
        ('[security]\nauth = "mtls"\n', "node.toml:2: security.auth = 'mtls' needs cluster_tls.certificate"),
        (
            '[cluster]\njoin = ["localhost"]\n',
            "node.toml:2: cluster.join: 'localhost' is not a valid address; write HOST:PORT or [IPV6]:PORT; ",
        ),
        ('[cluster]\njoin = ["localhost"]\n', "did you mean localhost:7379?"),
        ('[cluster]\njoin = [""]\n', "node.toml:2: cluster.join: '' is not a valid address"),
        ("[tracing]\nsample = 2.0\n", "node.toml:2: tracing.sample = 2.0: must be at most 1"),
        (
            '[tracing]\nexport = "otlp"\nendpoint = "collector:4318"\n',
            "node.toml:3: tracing.endpoint = 'collector:4318' is not a URL",
        ),
        ('[resp_tls]\ncertificate = "key"\nkey = "keys"\n', "node.toml:2: resp_tls.certificate: key cannot be read: No such file"),
        ('[resp_tls]\nkey = "keys"\n', "node.toml:2: resp_tls.certificate: is missing, while resp_tls.key is set"),
        ('[cluster_tls]\ncertificate = "a"\nkey = "b"\n', "node.toml:2: cluster_tls.ca: is missing"),
        ('[resp]\nlisten = "nonsense"\n', "node.toml:2: resp.listen = 'nonsense' is not a valid listen address"),
        (
            '[resp]\nlisten = "tcp:abc:interface=127.0.0.1"\n',
            "node.toml:2: resp.listen = 'tcp:abc:interface=127.0.0.1' is not a valid listen address",
        ),
        ('[resp]\nlisten = "unix:nowhere/resp"\n', "there is no directory nowhere"),
        ("[cluster]\nlisten = 6379\n", "node.toml:2: cluster.listen = '6379' is where resp.listen is already; choose another port"),
        ('[resp]\nstores = ["16=jobs"]\n', "node.toml:2: resp.stores: '16=jobs' is not of the form"),
        ('[resp]\nlisten = ":6379"\n', "can be reached from other machines without any protection"),
        ('[resp]\nadvertise = "redis://cache1"\n', "node.toml:2: resp.advertise = 'redis://cache1' is not an address"),
        ('[node]\nadvertise = "0.0.0.0:7379"\n', "node.toml:2: node.advertise = '0.0.0.0:7379' is not an address"),
        ('[node]\ndata_dir = "keys/data"\n', "node.toml:2: node.data_dir: the data directory keys/data cannot be used: "),
        ("[raft]\nelection = 0.1\n", "node.toml:2: raft.election = 0.1 must be at least 3 times raft.heartbeat"),
        (
            '[rate]\nper_second = 5.0\ncosts = ["Hartbeat=1"]\n',
            "node.toml:3: rate.costs: 'Hartbeat=1' names no message; did you mean",
        ),
        ('[persistence]\nsnapshot_after = ["sometimes"]\n', "node.toml:2: persistence.snapshot_after: 'sometimes' must be seconds"),
        ('[loading]\nloader = "database"\n', "node.toml:2: loading.loader = 'database' is unknown; known are: none"),
    ],
)
def test_errors_have_a_location_and_a_suggestion(folder: Path, text: str, expected_text: str) -> None:
    CliRunner().invoke(main, ["keygen", "keys"])
    [message] = errors_in(text)
    assert expected_text in message


def test_each_role_validates_only_the_settings_it_uses(folder: Path) -> None:
    assert "proxy needs a cluster" in errors_in("", "proxy")[0]
    assert "only a cache node can found a cluster" in errors_in("", "storage")[0]
    join = '[cluster]\njoin = ["localhost:7379"]\n'
    [wrong] = errors_in(f'{join}[proxy]\nread_from_stores = ["a"]\n[storage]\nbackend = "floppy"\n', "proxy")
    assert "node.toml:4: proxy.read_from_stores" in wrong
    [wrong] = errors_in(f'{join}[proxy]\nread_from_stores = ["a"]\n[storage]\nbackend = "Reddis"\n', "storage")
    assert "node.toml:6: storage.backend = 'Reddis' is unknown; known are: lmdb, postgres, redis; did you mean redis?" in wrong
    assert errors_in(f'{join}[storage]\nbackend = "LMDB"\n[resp]\nlisten = "0.0.0.0:1"\n', "storage") == []


def test_follow_up_errors_of_an_invalid_value_are_suppressed(folder: Path) -> None:
    [message] = errors_in('[security]\nauth = "hmac"\nkey_file = 5\n')
    assert "must be a quoted string" in message
    [message] = errors_in('[resp]\nlisten = "0.0.0.0:0"\npassword = secret\n')
    assert "is not valid TOML" in message


MANY = """\
[memory]
policy = "lur"
samples = 0
[cluster]
join = ["localhost"]
[security]
auth = "hmac"
"""


def test_validate_and_start_up_report_the_same_complete_errors(folder: Path) -> None:
    Path("node.toml").write_text(MANY)
    refused = CliRunner().invoke(main, ["config", "validate", "node.toml"])
    assert refused.exit_code == 1
    assert {line.partition(": ")[0] for line in refused.output.splitlines()} == {f"node.toml:{line}" for line in (2, 3, 5, 7)}
    options = Options()
    options.parseOptions(["node", "--config", "node.toml"])
    with pytest.raises(SystemExit) as ended:
        makeService(options)
    assert str(ended.value) == "".join(f"hypercache: {line}\n" for line in refused.output.splitlines()).rstrip()
    assert not Path("hypercache-data").exists()
    options.parseOptions(["node", "--set", "memory.sample=9"])
    with pytest.raises(SystemExit, match=r"--set: unknown setting memory\.sample; did you mean memory\.samples\?"):
        makeService(options)


def test_validate_prints_ok_if_the_node_would_start(folder: Path) -> None:
    Path("node.toml").write_text('[memory]\npolicy = "LRU"\n')
    assert CliRunner().invoke(main, ["config", "validate", "node.toml"]).stdout == "node.toml: OK\n"
    assert CliRunner().invoke(main, ["config", "validate", "--role", "proxy", "node.toml"]).exit_code == 1
