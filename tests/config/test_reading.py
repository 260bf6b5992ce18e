"""Reading settings from the file, the environment and options, and reporting errors."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.config import Reading, as_toml, load_settings, read_settings, setting_names
from hypercache.config.toml import as_toml_value
from hypercache.errors import ConfigurationError


def refusal(text: str = "", *overrides: str) -> str:
    with pytest.raises(ConfigurationError) as caught:
        load_settings(text, overrides)
    return str(caught.value)


# Syntax


@pytest.mark.parametrize(
    ("text", "name", "value"),
    [
        ('[persistence]\nmode = "Log"\n', "persistence.mode", "log"),
        ('[compression]\ncodec = " ZSTD "\n', "compression.codec", "zstd"),
        ("[resp_tls]\nminimum = 1.3\n", "resp_tls.minimum", "1.3"),
        ('[Memory]\nMaxMemory = "512MB"\n', "memory.maxmemory", 512 << 20),
        ('[memory]\nmaxmemory = "1 GiB"\n', "memory.maxmemory", 1 << 30),
        ('[memory]\nmaxmemory = "1.5gb"\n', "memory.maxmemory", 3 << 29),
        ('[memory]\nmaxmemory = "5m"\n', "memory.maxmemory", 5_000_000),
        ("[resp]\nmax-clients = 5\n", "resp.max_clients", 5),
        ('[resp]\ndatabases = "5"\n', "resp.databases", 5),
        ('[resp]\nidle_timeout = "1.5m"\n', "resp.idle_timeout", 90.0),
        ('[cluster]\nheartbeat = "250 ms"\n', "cluster.heartbeat", 0.25),
        ('[cluster]\njoin = "a:1, b:2"\n', "cluster.join", ("a:1", "b:2")),
        ("""[cluster]\njoin = '["a:1", "b:2"]'\n""", "cluster.join", ("a:1", "b:2")),
        ('[cluster]\njoin = "[::1]:1, [::1]:2"\n', "cluster.join", ("[::1]:1", "[::1]:2")),
        ('[security]\ninsecure = "Yes"\n', "security.insecure", True),
        ('memory.policy = "lru"\r\n[resp]\r\nlisten = 5\r\n', "memory.policy", "lru"),
    ],
)
def test_unambiguous_spellings_are_accepted(text: str, name: str, value: object) -> None:
    section, _, key = name.partition(".")
    assert getattr(getattr(load_settings(text), section), key) == value


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("[memory]\npolicy = lru\n", "line 2: column 10 is not valid TOML: Invalid value; put text in double quotes"),
        ("[memory]\nmaxmemory = 64mb\n", 'put text in double quotes, as in "64mb"'),
        ("[memory]\npolicy = “lru”\n", "put text in double quotes"),
        ("[memory]\npolicy: lru\n", "line 2: column 7 is not valid TOML: Expected '=' after a key"),
        (
            '[persistence]\nmode = "lgo"\n',
            "line 2: persistence.mode = 'lgo' is unknown; known are: log, none, snapshot, storage; did you",
        ),
        ("[resp]\nlisten = 1\n\nlisten = 2\n", "line 4: column 11 is not valid TOML: Cannot overwrite a value"),
        ("[resp]\nmax_clients = 1\nMax-Clients = 2\n", "line 2: resp.max_clients is set again in another spelling"),
        ("[resp]\nlisten = 1\n[resp]\ndatabases = 2\n", "line 3: column 6 is not valid TOML: Cannot declare ('resp',) twice"),
        ('[cluster]\njoin = [\n  "a:1",\n  b:2,\n]\n', "line 4: column 3 is not valid TOML: Invalid value"),
        ("[tracing]\nsample = 2.0\n", "line 2: tracing.sample = 2.0: must be at most 1"),
        ("[cluster]\nmax_frame = '8gb'\n", "must be at most 4294967295"),
        ("[memory]\nsamples = 99999999999999999999999\n", "must be at most 2147483647"),
        ("[replication]\ntombstone_ttl = 1e300\n", "must be at most 100000000000.0"),
    ],
)
def test_errors_have_a_line_and_a_suggestion(text: str, said: str) -> None:
    assert said in refusal(text)


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("[memory]\n# samples = 1\n\n  'Samples' = 0\n", 4),
        ("[resp]\nsamples = 1\n[ memory ]  # ours\nsamples = 0\n", 4),
        ("memory.policy = 'lru'\nmemory . samples = 0\n", 2),
        ("\nmemory = {policy = 'lru', samples = 0}\n", 2),
        ("[memory]\nother = [\n  ['a'],\n]\nsamples = 0\n", 5),
    ],
)
def test_line_of_a_setting_is_found_in_each_toml_form(text: str, line: int) -> None:
    assert f"line {line}: memory.samples = 0" in refusal(text)


@pytest.mark.parametrize("value", ["serve", "refuse"])
def test_a_removed_setting_is_ignored_with_one_remark(tmp_path: Path, value: str) -> None:
    file = tmp_path / "node.toml"
    file.write_text(f'[cluster]\non_partition = "{value}"\n')
    readings = {
        f"{file}:2": read_settings(str(file)),
        "--set": read_settings(None, [f"cluster.on_partition={value}"]),
        "HYPERCACHE_CLUSTER_ON_PARTITION": read_settings(None, environment={"HYPERCACHE_CLUSTER_ON_PARTITION": value}),
    }
    for place, reading in readings.items():
        (remark,) = reading.remarks
        assert remark.startswith(f"{place}: cluster.on_partition no longer exists, and is ignored: a node that is cut off")
        assert (reading.faults, reading.settings) == ((), load_settings())


def test_all_invalid_values_are_reported_at_once() -> None:
    text = "[memory]\nmaxmemory = 'lots'\nsamples = 0\n[rsep]\nlisten = 5\n[resp]\ndatabases = 'x'\nvalue_max = 1\n"
    lines = refusal(text, "memory.maxmemry=1").splitlines()
    assert [line.partition(": ")[0] for line in lines] == [
        "line 5",
        "unknown setting memory.maxmemry; did you mean memory.maxmemory?",
        "line 2",
        "line 3",
        "line 7",
        "line 8",
    ]


@pytest.mark.parametrize(
    ("name", "why"),
    [("é" * 128, "has 256 bytes in UTF-8, and may have 255"), ("caf\udce9", "is not UTF-8")],
    ids=["256 bytes", "latin"],
)
def test_overlong_or_non_utf8_node_name_is_refused(name: str, why: str) -> None:
    assert why in refusal("", f"node.name={name}")
    assert load_settings("", [f"node.name={'é' * 127}"]).node.name == "é" * 127


def test_secrets_are_in_no_error() -> None:
    for text in ("[resp]\npassword = geheim\n", "[resp]\npassword = 7777777\n", '[storage]\nurl = "geheim\n'):
        said = refusal(text)
        assert "geheim" not in said
        assert "7777777" not in said


def test_written_settings_load_to_the_same_values() -> None:
    settings = load_settings("", ['resp.password=a"\\\x1b\x7f\n😀b', "cluster.join=a:1,b:2", "tracing.sample=1e-9"])
    assert load_settings(as_toml(settings)) == settings


def test_value_is_written_inline_and_without_null() -> None:
    assert as_toml_value([{1: Path("a"), "b": None}, None]) == '[{1 = "a"}, "null"]'


def test_tilde_expands_to_home_unless_such_a_path_exists(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/ann")
    monkeypatch.chdir(tmp_path)
    settings = load_settings('[security]\nkey_file = "~/keys"\n[resp_tls]\ncertificate = "~/a.pem"\n[node]\nname = "~/n"\n')
    assert (settings.security.key_file, settings.resp_tls.certificate) == ("/home/ann/keys", "/home/ann/a.pem")
    assert settings.node.name == "~/n"
    (tmp_path / "~" / "data").mkdir(parents=True)
    assert load_settings('node.data_dir = "~/data"').node.data_dir == "~/data"


def test_cli_tools_expand_tilde_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "node.toml").write_text("[resp]\ndatabases = 3\n")
    runner = CliRunner()
    assert runner.invoke(main, ["certs", "ca", "--dir=~/certs"]).exit_code == 0
    assert runner.invoke(main, ["keygen", "~/keys"]).exit_code == 0
    assert {path.name for path in tmp_path.iterdir()} == {"certs", "keys", "node.toml"}
    assert "databases = 3" in runner.invoke(main, ["config", "show", "--config=~/node.toml"]).stdout


# Sources


def variable(name: str) -> str:
    return f"HYPERCACHE_{name.replace('.', '_').upper()}"


def test_every_setting_has_a_variable_of_its_own() -> None:
    names = [variable(name) for name in setting_names()]
    assert len({*names}) == len(names)
    for name in setting_names():
        reading = read_settings(None, environment={variable(name): "?"})
        assert variable(name) in (*reading.origins.values(), *(fault.partition(":")[0] for fault in reading.faults))


def test_precedence_is_options_then_environment_then_file(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text('[node]\nname = "file"\n[resp]\ndatabases = 1\nmax_clients = 1\n[memory]\nsamples = 7\n')
    environment = {"HYPERCACHE_NODE_NAME": "environment", "HYPERCACHE_RESP_DATABASES": "2", "HYPERCACHE_RESP_MAX_CLIENTS": "2"}
    reading = read_settings(
        str(file), ["node.name=set", "resp.databases=3"], environment=environment, options=[("--name", "node.name", "option")]
    )
    settings = reading.settings
    assert (settings.node.name, settings.resp.databases, settings.resp.max_clients, settings.memory.samples) == ("option", 3, 2, 7)
    assert reading.origins == {
        "node.name": "--name",
        "resp.databases": "--set",
        "resp.max_clients": "HYPERCACHE_RESP_MAX_CLIENTS",
        "memory.samples": f"{file}:7",
    }
    assert not reading.faults


def test_the_environment_names_the_file(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text("[memory]\nsamples = 7\n")
    environment = {"HYPERCACHE_CONFIG": str(tmp_path / "node.toml")}
    assert read_settings(None, environment=environment).settings.memory.samples == 7
    [fault] = read_settings(str(tmp_path / "nod.toml"), environment=environment).faults
    assert fault.endswith("nod.toml cannot be read: No such file or directory; did you mean node.toml?")


def test_unknown_variables_are_reported_except_those_of_kubernetes() -> None:
    environment = {
        "HYPERCACHE_MEMORY_POLICE": "lru",
        "HYPERCACHE_NODE_NAME": "",
        "HYPERCACHE_SERVICE_HOST": "10.0.0.1",
        "HYPERCACHE_SERVICE_PORT_RESP": "6379",
        "HYPERCACHE_PORT": "tcp://10.0.0.1:6379",
        "HYPERCACHE_ADMIN_PORT_8379_TCP_ADDR": "10.0.0.1",
        "PATH": "/bin",
    }
    reading = read_settings(None, environment=environment)
    told = "the environment variable HYPERCACHE_MEMORY_POLICE is not a setting; did you mean HYPERCACHE_MEMORY_POLICY?"
    assert reading == Reading(load_settings(), remarks=(told,))


def test_later_error_gets_the_location_of_its_setting(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text('[security]\nauth = "hmac"\n')
    reading = read_settings(str(tmp_path / "node.toml"))
    fault = "security.key_file is missing, and security.auth wants it"
    assert reading.placed(fault) == f"{tmp_path}/node.toml:2: {fault}"
    assert reading.placed("the disk is full") == "the disk is full"


# Secrets


@pytest.fixture
def secret(tmp_path: Path) -> str:
    path = tmp_path / "secret"
    path.write_bytes("\ufeffgehéim\r\n".encode())
    return str(path)


def test_secret_can_be_read_from_a_file(secret: str) -> None:
    environment = {"HYPERCACHE_RESP_PASSWORD_FILE": secret, "HYPERCACHE_STORAGE_URL_FILE": secret}
    reading = read_settings(None, environment=environment)
    assert (reading.settings.resp.password, reading.settings.storage.url) == ("gehéim", "gehéim")
    assert load_settings("", [f"resp.password_file={secret}"]).resp.password == "gehéim"
    shown = as_toml(reading.settings, reading.origins)
    assert "gehéim" not in shown
    assert load_settings(shown) == reading.settings


def test_source_precedence_decides_between_a_secret_and_its_file(tmp_path: Path, secret: str) -> None:
    file = tmp_path / "node.toml"
    file.write_text('[resp]\npassword = "plain"\n')
    reading = read_settings(str(file), environment={"HYPERCACHE_RESP_PASSWORD_FILE": secret})
    assert reading.settings.resp.password == "gehéim"
    file.write_text(f'[resp]\npassword_file = "{secret}"\n')
    reading = read_settings(str(file), environment={"HYPERCACHE_RESP_PASSWORD": "plain"})
    assert (reading.settings.resp.password, reading.settings.resp.password_file) == ("plain", "")
    file.write_text(f'[resp]\npassword = "plain"\npassword_file = "{secret}"\n')
    [fault] = read_settings(str(file)).faults
    assert fault == f"{file}:3: resp.password_file conflicts with resp.password ({file}:2); remove one of them"


@pytest.mark.parametrize("content", [b"", b"\n", b"one\ntwo\n", b"caf\xe9\n"])
def test_a_file_without_one_secret_is_refused(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "secret"
    path.write_bytes(content)
    said = refusal("", f"resp.password_file={path}")
    assert str(path) in said
    assert "two" not in said
    assert "cannot be read: No such file" in refusal("", f"resp.password_file={tmp_path / 'other'}")


@pytest.mark.parametrize("content", [b" a b \n\n", b" a b \r\n\r\n", b"\n a b \n \t\n"])
def test_blank_lines_around_a_secret_are_ignored(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "secret"
    path.write_bytes(content)
    settings = load_settings("", [f"resp.password_file={path}", f"storage.url_file={path}"])
    assert settings.resp.password == " a b "
    assert settings.storage.url.strip() == "a b"
