"""The sections ``[plugins.NAME]``."""

from pathlib import Path
from typing import Annotated

import msgspec
import pytest
from click.testing import CliRunner
from twisted.internet.task import Clock

from hypercache import Plugin
from hypercache.cli.settings import config
from hypercache.config import Spec, load_settings, read_settings
from hypercache.config._plugin_sections import Section
from hypercache.config.sections import masked_settings
from hypercache.errors import ConfigurationError, PluginError
from hypercache.roles.settings.validation import validation_errors, validation_warnings
from hypercache.roles.workers.assignment import as_text, from_text
from tests.plugins.conftest import plugin_module  # noqa: F401


class MyShop(Plugin):
    name = "my_shop"

    class Settings(msgspec.Struct):
        token: Annotated[str, Spec(secret=True)]
        max_size: Annotated[int, Spec(unit="bytes", min=1)] = 1
        offset: int = 0
        delay: Annotated[float, Spec(unit="seconds")] | None = None
        is_open: bool = False
        hosts: list[str] = []
        prices: dict[str, int] = {}
        folder: Path | None = None

        def __post_init__(self):
            if self.offset > self.max_size:
                raise ValueError("offset exceeds max_size")


EXPECTED = MyShop.Settings("123", 2048, -1, 0.5, True, ["a", "b"], {"Tea-Pot": 3}, Path("/x"))
TEXTS = {"token": "123", "max_size": "2KB", "offset": "-1", "delay": "500ms", "is_open": "Yes", "hosts": "a, b"}
TEXTS |= {"prices": "{Tea-Pot = 3}", "folder": "/x"}
LINES = 'token = "123"\nMax-Size = "2kb"\noffset = -1\ndelay = 0.5\nis_open = true\n'
LINES += 'hosts = ["a", "b"]\nprices = {Tea-Pot = 3}\nfolder = "/x"\n'


@pytest.fixture
def read(tmp_path, plugin_module):  # noqa: F811
    plugin_module("shop", f"from {__name__} import MyShop")

    def read(text="", overrides=(), **environment):
        (tmp_path / "node.toml").write_text(text)
        return read_settings(str(tmp_path / "node.toml"), [f"node.data_dir={tmp_path}", *overrides], environment=environment)

    return read


def errors_of(reading, role="node"):
    return [each.rpartition("/")[2] for each in validation_errors(reading, role, Clock())]


@pytest.mark.parametrize(
    "source",
    [
        {"text": f"[plugins.my_shop]\n{LINES}"},
        {"text": f"[plugins]\nstrict = true\n[Plugins.My-Shop]\n{LINES}"},
        {"text": "[plugins]\n" + "".join(f"my_shop.{line}\n" for line in LINES.splitlines())},
        {"text": "".join(f"plugins.my_shop.{line}\n" for line in LINES.splitlines())},
        {"text": "[plugins.my_shop]\n" + LINES.replace("prices = {Tea-Pot = 3}", "") + "[plugins.my_shop.prices]\nTea-Pot = 3"},
        {"overrides": [f"plugins.my-shop.{key}={value}" for key, value in TEXTS.items()]},
        {f"HYPERCACHE_PLUGINS_MY_SHOP_{key.upper()}": value for key, value in TEXTS.items()},
    ],
)
def test_every_source_gives_the_same_values_also_in_a_worker(read, source):
    reading = read(**source)
    assert (errors_of(reading), reading.remarks, validation_warnings(reading, "node")) == ([], (), [])
    assert MyShop.settings_in(reading.settings) == EXPECTED
    assert MyShop.settings_in(from_text(as_text(reading.settings), type(reading.settings))) == EXPECTED


def test_an_option_cannot_set_one_key_of_a_table(read):
    [found] = errors_of(read('[plugins.my_shop]\ntoken = "t"', ["plugins.my_shop.prices.a=1"]))
    assert found.startswith("--set: plugins.my_shop.prices.a cannot be set alone; write")


def test_options_override_the_environment_which_overrides_the_file(read):
    variables = {"HYPERCACHE_PLUGINS_MY_SHOP_TOKEN": "variable", "HYPERCACHE_PLUGINS_MY_SHOP_MAX_SIZE": "2"}
    reading = read('[plugins.my_shop]\ntoken = "file"\nmax_size = 1\noffset = 1', ["plugins.my_shop.max_size=3"], **variables)
    assert MyShop.settings_in(reading.settings) == MyShop.Settings("variable", 3, 1)


@pytest.mark.parametrize(
    ("lines", "error"),
    [
        ("max_size = 0", "node.toml:3: plugins.my_shop.max_size = 0: must be at least 1"),
        ("is_open = 3", "node.toml:3: plugins.my_shop.is_open = 3: must be true or false"),
        ("prices = 3", "node.toml:3: plugins.my_shop.prices = 3: Expected `object`, got `int`"),
        ("maxsize = 1", "node.toml:3: unknown setting plugins.my_shop.maxsize; did you mean plugins.my_shop.max_size?"),
        ("offset = 2", "[plugins.my_shop]: offset exceeds max_size"),
        (
            "[plugins.myshop]\na = 1",
            "node.toml:4: plugins.myshop.a is set, but no plug-in named myshop is loaded; did you mean my_shop?",
        ),
        ("\n[plugins.my_shop.prices]\nA = []", "node.toml:4: plugins.my_shop.prices = {'A': []}: Expected"),
    ],
)
def test_a_bad_setting_gets_one_line_with_its_place(read, lines, error):
    [found] = errors_of(read(f'[plugins.my_shop]\ntoken = "t"\n{lines}'))
    assert found.startswith(error)


@pytest.mark.parametrize("role", ["node", "proxy", "storage"])
def test_every_role_reports_a_missing_setting(read, role):
    assert errors_of(read(overrides=["cluster.join=127.0.0.1:1"]), role)[:1] == ["plugins.my_shop.token is required"]


def test_an_unknown_variable_and_the_section_of_a_disabled_plugin_are_only_warnings(read):
    reading = read('[plugins]\ndisabled = ["shop"]\n[plugins.my_shop]\ntoken = "t"', HYPERCACHE_PLUGINS_OTHER_KEY="1")
    assert errors_of(reading) == []
    first, second = validation_warnings(reading, "node")
    assert first.endswith("no plug-in named my_shop is loaded")
    assert second == "the environment variable HYPERCACHE_PLUGINS_OTHER_KEY is not a setting"


def test_a_secret_is_not_shown(read):
    reading = read("[plugins.my_shop]\ntoken = 424242")
    assert errors_of(reading) == ["node.toml:2: plugins.my_shop.token = …: must be a quoted string"]
    assert "424242" not in repr(reading.settings) + str(msgspec.to_builtins(masked_settings(reading.settings)))


def test_config_show_prints_values_that_load_again_and_masks_secrets(read, tmp_path):
    read(f"[plugins.my_shop]\n{LINES}")
    plain, masked = (
        CliRunner().invoke(config, ["show", "--config", str(tmp_path / "node.toml"), option]).output
        for option in ("--no-mask-secrets", "--mask-secrets")
    )
    assert MyShop.settings_in(load_settings(plain)) == EXPECTED
    with pytest.raises(ConfigurationError, match="is a mask"):
        MyShop.settings_in(load_settings(masked))


class Login(msgspec.Struct):
    password: Annotated[str, Spec(secret=True)]


@pytest.mark.parametrize(
    ("kind", "good", "bad"),
    [
        (Login, "{password = 'hunter2'}", "{password = ['hunter2']}"),
        (list[Login] | None, "[{password = 'hunter2'}]", "{password = 'hunter2'}"),
        (tuple[Annotated[str, Spec(secret=True)], ...], "['hunter2']", "[['hunter2']]"),
    ],
)
def test_a_nested_secret_is_not_shown(kind, good, bad):
    section = Section("mail", msgspec.defstruct("Settings", [("login", kind)]))
    assert section.shown(load_settings(f"plugins.mail.login = {good}").plugins, masks=True) == [("mail.login", "(redacted)")]
    with pytest.raises(ConfigurationError, match=r"^plugins\.mail\.login = …: is invalid$"):
        section.parse(load_settings(f"plugins.mail.login = {bad}").plugins)


@pytest.mark.parametrize("kind", [list[Annotated[int, Spec(min=1)]], Annotated[list[int], Spec(max=5)]])
def test_a_rule_that_would_be_ignored_is_refused(kind):
    with pytest.raises(PluginError, match="its setting sizes cannot have these rules"):
        Section("mail", msgspec.defstruct("Settings", [("sizes", kind)]))


def test_a_variable_that_looks_like_one_of_kubernetes_is_read_and_a_path_is_expanded():
    section = Section("mail", msgspec.defstruct("Settings", [("port", int), ("spool", Annotated[Path, Spec(path=True)])]))
    settings = read_settings(None, ["plugins.mail.spool=~/x"], environment={"HYPERCACHE_PLUGINS_MAIL_PORT": "25"}).settings
    assert msgspec.structs.astuple(section.parse(settings.plugins)) == (25, Path.home() / "x")
