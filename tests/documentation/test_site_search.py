"""The search of the manual's site, in headless Chromium."""

import json
import os
import subprocess
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.admin.test_browser import PACKAGES
from tests.conftest import program
from tests.plugins.conftest import ROOT

SITE_PYTHON = ROOT / ".venv" / "site" / "bin" / "python"
# The guide that each query must find first.
GUIDES = {
    "plugin": "plugins",
    "plug-in": "plugins",
    "plugin command": "plugins",
    "data loss": "troubleshooting",
    "lost writes": "high-availability",
    "failover": "high-availability",
    "ha": "high-availability",
    "split brain": "stores",
    "ssl": "security",
    "cert renewal": "security",
    "k8s": "kubernetes",
    "upgrade": "upgrading",
    "rollback": "upgrading",
    "scale out": "operating",
    "add node": "operating",
    "aof": "persistence",
    "backup": "backup",
    "oom": "sizing",
    "slow log": "latency",
    "metrics": "monitoring",
    "multi region": "standby",
    "connection refused": "troubleshooting",
}

pytestmark = pytest.mark.ecosystem


def test_the_words_of_operators_find_their_guides_first() -> None:
    if not (PACKAGES.exists() and SITE_PYTHON.exists()):
        pytest.skip("the tools for the site are not installed; run make browser site-tools")
    subprocess.run([SITE_PYTHON, ROOT / "tools" / "build_site.py"], check=True)
    command = [program("node", "nodejs"), Path(__file__).with_name("search.js"), program("chromium", "chromium")]
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=ROOT / "build" / "site")) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}/"
            output = subprocess.check_output([*command, url, *GUIDES], env={**os.environ, "NODE_PATH": str(PACKAGES)})
        finally:
            server.shutdown()
    found = {query: link.partition("#")[0] for query, link in json.loads(output).items()}
    assert found == {query: f"/docs/guide/{name}.html" for query, name in GUIDES.items()}
