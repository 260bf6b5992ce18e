"""Parsing, loading and saving the ACL users file."""

from pathlib import Path

import pytest

from hypercache.errors import ConfigurationError
from hypercache.net.auth.users_file import UsersFile
from hypercache.resp import built_in_commands
from hypercache.resp.acl.catalogue import Catalogue
from hypercache.resp.acl.rules import User, hashed
from tests.resp.exchange import EngineClient

CATALOGUE = Catalogue(built_in_commands())
CLEAN = "user ada on >x ~a* +get\nuser bob off\n"


def read(path: Path, data: bytes) -> dict[str, User]:
    path.write_bytes(data)
    return UsersFile(str(path)).read(CATALOGUE)


@pytest.mark.parametrize(
    "data",
    [
        CLEAN.encode("utf-8-sig"),
        CLEAN.replace("\n", "\r\n").encode(),
        CLEAN.encode("utf-16"),
        b"\n# ours\n  User ada  ON >x ~a* +GET \n\tUSER bob\n",
    ],
)
def test_encoding_line_endings_and_case_do_not_matter(tmp_path: Path, data: bytes) -> None:
    users = read(tmp_path / "users", data)
    assert users == read(tmp_path / "clean", CLEAN.encode())
    assert users["ada"].passwords == (hashed(b"x"),)


@pytest.mark.parametrize(
    ("line", "fault"),
    [
        ("billing on", "a line begins with the word user and a name"),
        ("user ada on", "line 1 defines this user too"),
        ("user u +gett", "'+gett': Unknown command or category name in ACL; did you mean get?"),
        ("user u -@dangerus", "did you mean @dangerous?"),
        ("user u (+get", "Unmatched parenthesis"),
        ("user u hidden", "Syntax error; write rules"),
        ("user u >my hidden word", "passwords without spaces"),
        ('user u ">hidden"', "without quotes"),
        ("user u (+get >hidden)", "Syntax error"),
        ("user u (+gett)", "'(+gett)': Unknown command"),
        ("user u <hidden", "The password you are trying to remove from the user does not exist"),
    ],
)
def test_bad_line_error_has_a_hint_and_no_password(tmp_path: Path, line: str, fault: str) -> None:
    with pytest.raises(ConfigurationError) as caught:
        read(tmp_path / "users", f"{CLEAN}\n{line}\nuser v +nothing\n".encode())
    first, second = str(caught.value).split(f"; {tmp_path}")
    assert first.startswith(f"{tmp_path}/users:4: ")
    assert fault in first
    assert "hidden" not in first
    assert second.startswith("/users:5: '+nothing'")


def test_error_about_a_repeated_name_does_not_show_it(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="users:3: line 2 defines this user too") as caught:
        read(tmp_path / "users", b"user ada\nuser >hidden on\nuser >hidden +get\n")
    assert "hidden" not in str(caught.value)


def test_acl_load_and_save_use_the_file(tmp_path: Path) -> None:
    client = EngineClient()
    path = tmp_path / "users"
    client.server.users.file = UsersFile(str(path))
    client.run("acl", "setuser", "ada", "on", ">x", "+get")
    client.run("acl", "setuser", "default", "-flushall")
    assert client.run("acl", "save") == b"+OK\r\n"
    listed = client.run("acl", "list")
    client.run("acl", "setuser", "bob")
    client.run("acl", "setuser", "ada", "+set")
    client.run("acl", "setuser", "default", "+flushall")
    assert client.run("acl", "load") == b"+OK\r\n"
    assert client.run("acl", "list") == listed
    with path.open("a") as file:
        file.write("user eve +nonsense\n")
    assert b"users:3: '+nonsense'" in client.run("acl", "load")
    assert client.run("acl", "list") == listed
    path.write_text("")
    client.run("acl", "load")
    assert client.run("acl", "list") == b"*1\r\n$34\r\nuser default on nopass ~* &* +@all\r\n"


@pytest.mark.parametrize("at_start", [True, False], ids=["start", "ACL LOAD"])
@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [
        ("on nopass +@all", True),
        ("reset on nopass +@all", True),
        ("on nopass (+publish)", True),
        ("on nopass resetchannels +@all", False),
        ("on nopass &other +@all", False),
    ],
)
def test_users_start_with_the_channels_of_acl_pubsub_default(tmp_path: Path, rules: str, is_allowed: bool, at_start: bool) -> None:
    client, path = EngineClient(), tmp_path / "users"
    path.write_text(f"user ada {rules}\n")
    users = client.server.users
    users.file, users.all_channels = UsersFile(str(path)), True
    if at_start:
        users.read_file()
    else:
        assert client.run("acl", "load") == b"+OK\r\n"
    assert client.run("auth", "ada", "") == b"+OK\r\n"
    assert client.run("publish", "news", "x").startswith(b":0" if is_allowed else b"-NOPERM")
