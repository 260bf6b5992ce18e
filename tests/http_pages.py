"""Reads a page from a local server."""

from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener


def read_page(url: str, timeout: float) -> bytes:
    """Raises OSError. An HTTPError holds its connection, and gives a ResourceWarning unless it is closed."""
    try:
        with build_opener(ProxyHandler({})).open(url, timeout=timeout) as response:
            return response.read()
    except HTTPError as error:
        error.close()
        raise
