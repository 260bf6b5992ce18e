"""Sandboxed Lua runtime with the libraries that Redis provides to scripts."""
