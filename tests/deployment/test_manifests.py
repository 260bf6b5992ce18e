"""The deployment files. Without a container engine, their commands, arguments and probes run as local processes."""

import contextlib
import json
import os
import re
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import redis
import yaml
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.tap import Options
from tests.conftest import BUILD_SECONDS, wait_until
from tests.deployment.test_monitoring import get
from tests.packaging.checkouts import copy_sources
from tests.plugins.conftest import ROOT

ETC = ROOT / "etc"
DOCKERFILE = [line.split(" ", 1) for line in (ETC / "Dockerfile").read_text().splitlines() if line[:1].isupper()]
ENTRYPOINT = json.loads(dict(DOCKERFILE)["ENTRYPOINT"])
TWISTD = Path(sys.executable).with_name("twistd")
HOSTS = [f"127.0.77.{number}" for number in (1, 2, 3)]
"""Each container gets a loopback address of its own in place of its host name and of 0.0.0.0."""


def test_all_files_are_installed_with_the_package():
    shared = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]["targets"]["wheel"]["shared-data"]
    tracked = subprocess.run(["git", "ls-files", "etc"], cwd=ROOT, capture_output=True, text=True, check=False).stdout.split()
    assert shared == {name: f"share/hypercache/{Path(name).name}" for name in tracked or shared}


@pytest.mark.parametrize(
    ("unit", "role"), [("hypercache", "node"), ("hypercache-proxy", "proxy"), ("hypercache-storage", "storage")]
)
def test_systemd_unit_starts_its_role_in_its_state_directory(unit, role):
    fields = dict(line.split("=", 1) for line in (ETC / f"{unit}.service").read_text().splitlines() if re.match(r"\w+=", line))
    arguments, options = shlex.split(fields["ExecStart"]), Options()
    options.parseOptions(arguments[arguments.index("hypercache") + 1 :])
    assert options.subCommand == role
    assert options.subOptions["data-dir"] == fields["WorkingDirectory"] == f"/var/lib/{fields['StateDirectory']}"


@contextlib.contextmanager
def containers(tmp_path, commands, twistd=TWISTD):
    """Run the image's entry point with each pair of arguments and environment."""
    secrets = tmp_path / "secrets"
    secrets.mkdir()
    (secrets / "password").write_text("sesame\n")
    assert CliRunner().invoke(main, ["keygen", str(secrets / "keys")]).exit_code == 0
    with contextlib.ExitStack() as stack:
        for host, (arguments, environment) in zip(HOSTS, commands, strict=False):

            def local(text, host=host):
                return re.sub("/run/secrets(/hypercache)?", str(secrets), text.replace("0.0.0.0", host))

            variables = {"HYPERCACHE_ADMIN_LISTEN": f"{host}:8379", "HYPERCACHE_NODE_DATA_DIR": str(tmp_path / host)}
            variables |= {name: local(value) for name, value in environment.items()}
            process = subprocess.Popen([twistd, *ENTRYPOINT[1:], *map(local, arguments)], env=os.environ | variables, cwd=tmp_path)
            stack.enter_context(process)
            stack.callback(process.kill)
        yield


def passes(host, path):
    try:
        get(f"{host}:8379", path)
    except OSError:
        return False
    return True


def check_cluster():
    wait_until(lambda: all(passes(host, "/health/ready") for host in HOSTS))
    assert redis.Redis(HOSTS[0], password="sesame").set("k", "v")
    assert redis.Redis(HOSTS[2], password="sesame").get("k") == b"v"
    assert len(json.loads(get(f"{HOSTS[1]}:8379", "/status"))["members"]) == 3


@pytest.mark.ecosystem
def test_statefulset_forms_a_cluster_and_its_probes_pass(tmp_path):
    (manifest,) = [each for each in yaml.safe_load_all((ETC / "kubernetes.yaml").read_text()) if each["kind"] == "StatefulSet"]
    (container,) = manifest["spec"]["template"]["spec"]["containers"]

    def arguments(host):
        # DNS resolves a pod's name to its address, and the service's name to all of them.
        text = "\n".join(container["args"]).replace("$(POD).hypercache-nodes.$(NAMESPACE).svc", host)
        text = text.replace("hypercache-nodes.$(NAMESPACE).svc:7379", ",".join(f"{each}:7379" for each in HOSTS))
        return re.sub(r"\$\(\w+\)", f"pod-{host[-1]}", text).split("\n")

    with containers(tmp_path, [(arguments(host), {}) for host in HOSTS]):
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            wait_until(lambda probe=probe: passes(HOSTS[0], container[probe]["httpGet"]["path"]), what=probe)
        check_cluster()


@pytest.mark.ecosystem
def test_compose_file_forms_a_cluster(tmp_path):
    def local(text):
        return re.sub(r"(?<!--name=)node-(\d)", r"127.0.77.\1", text)

    services = yaml.safe_load((ETC / "compose.yaml").read_text())["services"].values()
    commands = [
        ([*map(local, each["command"])], {name: local(value) for name, value in each["environment"].items()}) for each in services
    ]
    with containers(tmp_path, commands):
        check_cluster()


@pytest.mark.ecosystem
@pytest.mark.long
def test_build_stage_of_the_dockerfile_installs_a_working_node(tmp_path):
    source, installed = copy_sources(tmp_path / "src"), tmp_path / "hypercache"
    for instruction, command in DOCKERFILE:
        if instruction == "RUN" and "/opt/hypercache" in command:
            local = command.replace("/opt/hypercache", str(installed)).replace(" /src", f" {source}")
            local = re.sub("^python", sys.executable, local)
            subprocess.run(shlex.split(local), cwd=tmp_path, env=os.environ | {"CFLAGS": "-O0"}, check=True, timeout=BUILD_SECONDS)
    assert (installed / "share" / "hypercache" / "kubernetes.yaml").exists()
    ports = {"HYPERCACHE_RESP_LISTEN": "0.0.0.0:6379", "HYPERCACHE_CLUSTER_LISTEN": "0.0.0.0:7379"}
    with containers(tmp_path, [(json.loads(dict(DOCKERFILE)["CMD"]), ports)], installed / "bin" / "twistd"):
        wait_until(lambda: passes(HOSTS[0], "/health/ready"))
