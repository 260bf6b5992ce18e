"""The generated references of the Python API and of the command line are complete and up to date."""

import re

import pytest
from zope.interface import Interface
from zope.interface.interface import InterfaceClass

from hypercache import interfaces
from tools import api_pages, command_line_page
from tools.docstrings import Docstring


@pytest.fixture(scope="module")
def public() -> list[api_pages.Name]:
    return api_pages.names()


def test_every_public_name_and_member_has_a_docstring(public: list[api_pages.Name]) -> None:
    assert api_pages.undocumented(public) == []


def test_a_missing_docstring_is_found(public: list[api_pages.Name]) -> None:
    node = next(each for each in public if each.definition.name == "Node")
    bare = node.definition._replace(
        docstring=Docstring.parse(None),
        attributes=[node.definition.attributes[0]._replace(text="")],
        methods=[node.definition.methods[0]._replace(docstring=Docstring.parse(None))],
    )
    missing = api_pages.undocumented([node._replace(definition=bare)])
    assert missing == ["hypercache.Node", "hypercache.Node.port", "hypercache.Node.start"]


def test_every_interface_is_described_with_all_its_members(public: list[api_pages.Name]) -> None:
    described = {each.value: each.definition for each in public if each.page == api_pages.INTERFACES}
    for interface in vars(interfaces).values():
        # IReplicator is internal: no plug-in can replace the replicator.
        if isinstance(interface, InterfaceClass) and interface not in (Interface, interfaces.IReplicator):
            definition = described[interface]
            assert {each.name for each in (*definition.attributes, *definition.methods)} == set(interface.names())


def test_every_heading_has_an_anchor_of_its_own(public: list[api_pages.Name]) -> None:
    for text in (*api_pages.pages(public).values(), command_line_page.page()):
        anchors = [api_pages.slug(heading) for heading in re.findall(r"^##+ (.+)", text, re.MULTILINE)]
        assert sorted(anchors) == sorted(set(anchors))


def test_every_command_and_option_has_help() -> None:
    for context in (each for group in command_line_page.tasks().values() for each in group):
        assert context.command.help, context.command_path
        assert [each.opts for each in context.command.params if not getattr(each, "help", True) and each.opts[0][0] == "-"] == []


def test_the_api_pages_are_current(public: list[api_pages.Name]) -> None:
    assert {path: path.read_text() for path in api_pages.FOLDER.iterdir()} == api_pages.pages(public), "run make pages"


def test_the_page_of_the_command_line_is_current() -> None:
    assert command_line_page.PAGE.read_text() == command_line_page.page(), "run make pages"
