"""The deployment files. Without a container engine, their commands, arguments and probes run as local processes."""

import contextlib
import json
import os
import re
import shlex
import shutil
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
NETWORK = f"127.{os.getpid() // 256 % 254 + 1}.{os.getpid() % 256}"
"""Differs between processes, because the ports are fixed."""
HOSTS = [f"{NETWORK}.{number}" for number in (1, 2, 3)]
"""Each container gets a loopback address of its own in place of its host name and of the wildcard addresses."""


def test_all_files_are_installed_with_the_package():
    shared = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]["targets"]["wheel"]["shared-data"]
    tracked = subprocess.run(["git", "ls-files", "etc"], cwd=ROOT, capture_output=True, text=True, check=False).stdout.split()
    assert shared == {name: f"share/hypercache/{Path(name).relative_to('etc')}" for name in tracked or shared}


@pytest.mark.parametrize("name", ["kubernetes.yaml", "compose.yaml", "Dockerfile", "helm/templates/_helpers.tpl"])
def test_no_deployment_is_insecure(name):
    assert "insecure" not in (ETC / name).read_text().lower()


@pytest.mark.parametrize(
    ("unit", "role"), [("hypercache", "node"), ("hypercache-proxy", "proxy"), ("hypercache-storage", "storage")]
)
def test_systemd_unit_starts_its_role_in_its_state_directory(unit, role):
    fields = dict(line.split("=", 1) for line in (ETC / f"{unit}.service").read_text().splitlines() if re.match(r"\w+=", line))
    arguments, options = shlex.split(fields["ExecStart"]), Options()
    options.parseOptions(arguments[arguments.index("hypercache") + 1 :])
    assert options.subCommand == role
    assert options.subOptions["data-dir"] == fields["WorkingDirectory"] == f"/var/lib/{fields['StateDirectory']}"


def test_the_units_have_the_directives_that_the_guide_claims():
    section = (ROOT / "docs" / "guide" / "operating.md").read_text().split("\n## ")[1]
    claimed = set(re.findall(r"`([A-Z]\w+=\w+)`", section))
    assert len(claimed) > 1
    for unit in ETC.glob("*.service"):
        assert claimed <= set(unit.read_text().splitlines())
        assert "MemoryDenyWriteExecute" not in unit.read_text()


def localized(text, tmp_path, host=HOSTS[0]):
    """Return a container's argument with local paths and addresses."""
    return re.sub("/run/secrets(/hypercache|/tls)?", str(tmp_path / "secrets"), text.replace("0.0.0.0", host).replace("[::]", host))


@contextlib.contextmanager
def containers(tmp_path, commands, twistd=TWISTD):
    """Run the image's entry point with each pair of arguments and environment. Yields a function that empties a host's volume."""
    secrets = tmp_path / "secrets"
    secrets.mkdir(exist_ok=True)
    (secrets / "password").write_text("sesame\n")
    assert CliRunner().invoke(main, ["keygen", str(secrets / "keys")]).exit_code == 0
    processes = {}

    def start(host):
        arguments, environment = commands[HOSTS.index(host)]
        variables = {"HYPERCACHE_ADMIN_LISTEN": f"{host}:8379", "HYPERCACHE_NODE_DATA_DIR": str(tmp_path / host)}
        variables |= {name: localized(value, tmp_path, host) for name, value in environment.items()}
        command = [twistd if each == "twistd" else localized(each, tmp_path, host) for each in (*ENTRYPOINT, *arguments)]
        processes[host] = stack.enter_context(subprocess.Popen(command, env=os.environ | variables, cwd=tmp_path))
        stack.callback(processes[host].kill)

    def lose_volume(host):
        processes[host].kill()
        processes[host].wait()
        shutil.rmtree(tmp_path / host)
        start(host)

    with contextlib.ExitStack() as stack:
        for host in HOSTS[: len(commands)]:
            start(host)
        yield lose_volume


def pod_commands(container, service="hypercache-nodes"):
    """Return the arguments and environment of each pod of a StatefulSet."""

    def arguments(host):
        # DNS resolves a pod's name to its address, and the service's name to all of them.
        text = "\n".join(container["args"]).replace(f"$(POD).{service}.$(NAMESPACE).svc", host)
        text = text.replace(f"{service}.$(NAMESPACE).svc:7379", ",".join(f"{each}:7379" for each in HOSTS))
        return re.sub(r"\$\(\w+\)", f"pod-{host[-1]}", text).split("\n")

    return [(arguments(host), {}) for host in HOSTS]


def passes(host, path):
    try:
        get(f"{host}:8379", path)
    except OSError:
        return False
    return True


def node_container():
    (manifest,) = [each for each in yaml.safe_load_all((ETC / "kubernetes.yaml").read_text()) if each["kind"] == "StatefulSet"]
    (container,) = manifest["spec"]["template"]["spec"]["containers"]
    return container


def status():
    return json.loads(get(f"{HOSTS[1]}:8379", "/status"))


def check_cluster():
    wait_until(lambda: all(passes(host, "/health/ready") for host in HOSTS))
    assert redis.Redis(HOSTS[0], password="sesame").set("k", "v")
    assert redis.Redis(HOSTS[2], password="sesame").get("k") == b"v"
    assert len(json.loads(get(f"{HOSTS[1]}:8379", "/status"))["members"]) == 3


@pytest.mark.ecosystem
def test_statefulset_forms_a_cluster_and_a_pod_with_an_empty_volume_replaces_itself(tmp_path):
    container = node_container()

    def copies():
        return [
            re.findall(r"^hypercache_store_keys\{.*\} ([1-9]\d*)", get(f"{host}:8379", "/metrics"), re.MULTILINE) for host in HOSTS
        ]

    with containers(tmp_path, pod_commands(container)) as lose_volume:
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            wait_until(lambda probe=probe: passes(HOSTS[0], container[probe]["httpGet"]["path"]), what=probe)
        check_cluster()
        wait_until(lambda: len(status()["voters"]) == 3, what="three voters")
        for host in (HOSTS[0], HOSTS[2]):
            wait_until(lambda: copies() == [["1"]] * 3, what="a copy on each node")
            former = next(each["id"] for each in status()["members"] if each["name"] == f"pod-{host[-1]}")
            lose_volume(host)
            wait_until(lambda former=former: former not in [each["id"] for each in status()["members"]], 60, "the removal")
            wait_until(lambda host=host: passes(host, "/health/ready"), what="the new pod's readiness")
            wait_until(lambda: len(status()["voters"]) == 3, what="three voters")
            assert redis.Redis(host, password="sesame").get("k") == b"v"
            assert len(status()["members"]) == 3


def test_compose_builds_the_image_once_and_git_ignores_its_secrets():
    compose = yaml.safe_load((ETC / "compose.yaml").read_text())
    assert [name for name, service in compose["services"].items() if "build" in service] == ["node-1"]
    folders = {(ETC / secret["file"]).resolve().parent.relative_to(ROOT.resolve()) for secret in compose["secrets"].values()}
    assert {f"/{folder}/" for folder in folders} <= set((ROOT / ".gitignore").read_text().split())


@pytest.mark.ecosystem
def test_compose_file_forms_a_cluster(tmp_path):
    def local(text):
        return re.sub(r"(?<!--name=)node-(\d)", rf"{NETWORK}.\1", text)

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
            local = command.replace("/opt/hypercache", str(installed)).replace("'/src", f"'{source}")
            local = re.sub("^python", sys.executable, local)
            subprocess.run(shlex.split(local), cwd=tmp_path, env=os.environ | {"CFLAGS": "-O0"}, check=True, timeout=BUILD_SECONDS)
    assert (installed / "share" / "hypercache" / "kubernetes.yaml").exists()
    ports = {"HYPERCACHE_RESP_LISTEN": "0.0.0.0:6379", "HYPERCACHE_CLUSTER_LISTEN": "0.0.0.0:7379"}
    with containers(tmp_path, [(json.loads(dict(DOCKERFILE)["CMD"]), ports)], installed / "bin" / "twistd"):
        wait_until(lambda: passes(HOSTS[0], "/health/ready"))
