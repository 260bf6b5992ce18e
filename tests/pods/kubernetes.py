"""A stand-in for the controllers of Kubernetes: StatefulSets, jobs, volumes, services, DNS and network policies."""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import yaml

from tests.conftest import wait_until
from tests.pods.kubelet import DOMAIN, Pod
from tests.pods.network import CLIENT

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.pods.container import Engine
    from tests.pods.network import Network

LAG_SECONDS: Final = 2.0
"""How long services and DNS take to follow a change of a pod."""


def _selects(selector: dict[str, Any], labels: dict[str, str]) -> bool:
    assert selector.keys() <= {"matchLabels"}, "only matchLabels is modelled"
    return bool(selector.get("matchLabels", {}).items() <= labels.items())


class Kubernetes:
    """One namespace. Its methods return when the controllers would have finished."""

    def __init__(self, engine: Engine, network: Network, folder: Path) -> None:
        self.secrets: dict[str, dict[str, bytes]] = {}
        self.pods: dict[str, Pod] = {}
        self._all_pods: list[Pod] = []  # also the former ones, which DNS and services may still know
        self._objects: dict[tuple[str, str], dict[str, Any]] = {}
        self._engine = engine
        self._network = network
        self._folder = folder
        folder.mkdir()
        network.resolve = self._resolve

    def close(self) -> None:
        for pod in self.pods.values():
            pod.crash()

    def apply(self, manifest: str) -> None:
        """Scale each StatefulSet, and then replace its outdated pods one at a time, from the last to the first."""
        self._objects = {(each["kind"], each["metadata"]["name"]): each["spec"] for each in yaml.safe_load_all(manifest) if each}
        wanted = {f"{name}-{index}": spec for name, spec in self._all("StatefulSet") for index in range(spec["replicas"])}
        for name in self.pods.keys() - wanted.keys():
            self.pods.pop(name).terminate()
        for name in wanted.keys() - self.pods.keys():
            self._create_replica(name)
        self.wait_ready()
        for name, spec in reversed(wanted.items()):
            if self.pods[name].template != spec["template"]:
                self.delete(name)

    def delete(self, name: str, *, with_claim: bool = False, crashes: bool = False) -> None:
        """End a pod of a StatefulSet, and wait for its successor."""
        pod = self.pods.pop(name)
        if crashes:
            pod.crash()
        else:
            assert pod.terminate() == 0, pod.container.log
        if with_claim:
            shutil.rmtree(self.claim(f"data-{name}"))
        self._create_replica(name)
        self.wait_ready()

    def wait_ready(self) -> None:
        for pod in self.pods.values():
            wait_until(lambda pod=pod: pod.was_ready() or len(pod.exits) > 1, what=f"the readiness of {pod.name}")
            assert pod.was_ready(), pod.container.log

    def run_job(self, cron_job: str) -> Pod:
        """Run a CronJob's pod to its end."""
        pod = self._create(f"{cron_job}-1", "", self._objects["CronJob", cron_job]["jobTemplate"]["spec"]["template"], {})
        pod.container.wait()
        self.pods.pop(pod.name).crash()
        return pod

    def claim(self, name: str) -> Path:
        """Return the folder of a volume claim."""
        return self._folder / "claims" / name

    def endpoints(self, service: str) -> list[str]:
        """Return the addresses to which a service now leads."""
        spec, then = self._objects["Service", service], time.monotonic() - LAG_SECONDS
        pods = [each for each in self._all_pods if _selects({"matchLabels": spec["selector"]}, each.labels)]
        if spec.get("publishNotReadyAddresses"):
            return [each.sandbox.address for each in pods if each.created_at < then < each.gone_at]
        return [each.sandbox.address for each in pods if each.was_ready(LAG_SECONDS)]

    def admitted(self, pod: Pod) -> list[tuple[str, int, int]] | None:
        """Return each source address with a range of ports that it may use; None if no policy selects the pod."""
        policies = [spec for _, spec in self._all("NetworkPolicy") if _selects(spec["podSelector"], pod.labels)]
        sources = {CLIENT: {}} | {each.sandbox.address: each.labels for each in self.pods.values()}
        rules = [
            (address, port["port"], port.get("endPort", port["port"]))
            for policy in policies
            for rule in policy["ingress"]
            for address, labels in sources.items()
            if any(_selects(peer["podSelector"], labels) for peer in rule["from"])
            for port in rule["ports"]
        ]
        return rules if policies else None

    def _all(self, kind: str) -> Iterator[tuple[str, dict[str, Any]]]:
        return ((name, spec) for (each, name), spec in self._objects.items() if each == kind)

    def _resolve(self, name: str) -> list[str]:
        host, _, service = name.removesuffix(f".{DOMAIN}").rpartition(".")
        if not name.endswith(DOMAIN) or ("Service", service) not in self._objects:
            return []
        named = {each.sandbox.address for each in self._all_pods if (each.name, each.subdomain) == (host, service)}
        return [each for each in self.endpoints(service) if not host or each in named]

    def _create_replica(self, name: str) -> None:
        spec = self._objects["StatefulSet", name.rpartition("-")[0]]
        names = [each["metadata"]["name"] for each in spec.get("volumeClaimTemplates", [])]
        self._create(name, spec["serviceName"], spec["template"], {each: f"{each}-{name}" for each in names})

    def _create(self, name: str, subdomain: str, template: dict[str, Any], claims: dict[str, str]) -> Pod:
        claimed = [{"name": volume, "persistentVolumeClaim": {"claimName": claim}} for volume, claim in claims.items()]
        group = template["spec"]["securityContext"]["fsGroup"]
        volumes = {each["name"]: self._volume(each, group) for each in (*template["spec"]["volumes"], *claimed)}
        pod = self.pods[name] = Pod(name, subdomain, template, volumes, self._network.sandbox())
        self._all_pods.append(pod)
        for each in self.pods.values():
            if (rules := self.admitted(each)) is not None:
                each.sandbox.admit_only(rules)
        pod.start(self._engine)
        return pod

    def _volume(self, volume: dict[str, Any], group: int) -> Path:
        """Return the folder of a volume. It belongs to root, and to the pod's ``fsGroup``."""
        if "persistentVolumeClaim" in volume:
            folder = self.claim(volume["persistentVolumeClaim"]["claimName"])
            (folder / "lost+found").mkdir(parents=True, exist_ok=True)
        else:
            folder = Path(tempfile.mkdtemp(dir=self._folder))
        if "secret" in volume:
            secret = volume["secret"]
            entries = self.secrets[secret["secretName"]]
            for item in secret.get("items") or [{"key": key, "path": key} for key in entries]:
                file = folder / item["path"]
                file.write_bytes(entries[item["key"]])
                file.chmod(secret.get("defaultMode", 0o644))
        for path in (folder, *folder.rglob("*")):
            os.chown(path, -1, group)
            path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o440 if "secret" in volume else 0o660))
        return folder
