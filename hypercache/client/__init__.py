"""RESP client for Twisted applications."""

from hypercache.client.client import Client

__all__ = ["Client"]
