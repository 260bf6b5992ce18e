#!/usr/bin/env python3
"""Generates etc/kubernetes.yaml from the Helm chart with its default values. `make manifest` installs Helm first."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
CHART: Final = ROOT / "etc" / "helm"
MANIFEST: Final = ROOT / "etc" / "kubernetes.yaml"
_HEADER: Final = """\
# A three-node cluster. docs/guide/kubernetes.md explains the image and the secret that it needs.
# Generated from the chart in etc/helm by `make manifest`.
"""


def find(name: str) -> str | None:
    """Return the path of a program that `make kubernetes` installs, or None."""
    return shutil.which(name, path=ROOT / ".venv" / "servers" / "kubernetes" / "bin") or shutil.which(name)


def generated(helm: str) -> str:
    """Return the text of the manifest. No cluster is contacted."""
    command = [helm, "template", "hypercache", str(CHART), f"--kubeconfig={os.devnull}"]
    text = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    # Releases of Helm differ in their empty lines. Helm does not manage these objects, and the user chooses the image's version.
    return _HEADER + re.sub(
        r"^(# Source: .*| *(helm.sh/chart|app.kubernetes.io/(managed-by|version)): .*)?\n", "", text, flags=re.MULTILINE
    )


if __name__ == "__main__":
    MANIFEST.write_text(generated(find("helm") or sys.exit("helm is not installed")), encoding="utf-8")
