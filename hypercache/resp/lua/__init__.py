"""Lua scripts and functions: EVAL, FCALL and the script cache."""
