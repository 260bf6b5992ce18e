"""The Redis protocol (RESP): request parsing, commands and reply encoding."""

from hypercache.resp.built_in import built_in_commands
from hypercache.resp.context import ServerContext
from hypercache.resp.execution.engine import Engine
from hypercache.resp.execution.engine_factory import engine_for
from hypercache.resp.parser import RequestParser
from hypercache.resp.session import Session
from hypercache.resp.table import CommandTable

__all__ = ["CommandTable", "Engine", "RequestParser", "ServerContext", "Session", "built_in_commands", "engine_for"]
