"""A stand-in for the kubelet: it runs a pod's container, probes and restarts it, and terminates it."""

from __future__ import annotations

import http.client
import re
import threading
import time
import uuid
from contextlib import closing
from typing import TYPE_CHECKING, Any, Final

from tests.pods.container import Definition, Mount

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from tests.pods.container import Engine
    from tests.pods.network import Sandbox

NAMESPACE: Final = "shop"
DOMAIN: Final = f"{NAMESPACE}.svc.cluster.local"
_BACKOFF_SECONDS: Final = 10.0
"""The delay before each restart but the first."""
_TICK_SECONDS: Final = 0.1
_UNITS: Final = {"": 1, "k": 10**3, "M": 10**6, "G": 10**9, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30}


def _bytes(quantity: object) -> int:
    number, unit = re.findall(r"([\d.]+)(\w*)", str(quantity))[0]
    return int(float(number) * _UNITS[unit])


def _definition(name: str, subdomain: str, template: dict[str, Any], volumes: Mapping[str, Path]) -> Definition:
    (container,), security = template["spec"]["containers"], template["spec"]["securityContext"]
    fields = {"metadata.name": name, "metadata.namespace": NAMESPACE, "metadata.uid": str(uuid.uuid4())}
    fields |= {"spec.nodeName": f"host-of-{name}", "metadata.labels['apps.kubernetes.io/pod-index']": name.rpartition("-")[2]}
    environment = {
        each["name"]: each["value"] if "value" in each else fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
        for each in container.get("env", [])
    }

    def expanded(words: list[str]) -> list[str]:
        return [re.sub(r"\$\((\w+)\)", lambda found: environment.get(found[1], found[0]), each) for each in words]

    limit = container["resources"].get("limits", {}).get("memory")
    return Definition(
        host_name=name,
        arguments=expanded(container.get("args", [])),
        entry_point=expanded(container.get("command", [])),
        environment=environment,
        mounts=[Mount(volumes[each["name"]], each["mountPath"], each.get("readOnly", False)) for each in container["volumeMounts"]],
        user=f"{security['runAsUser']}:{security.get('runAsGroup', 0)}",
        extra_group=security.get("fsGroup"),
        directory=container.get("workingDir", ""),
        memory_limit=None if limit is None else _bytes(limit),
        domain=f"{subdomain}.{DOMAIN}" if subdomain else "",
        search_domains=(DOMAIN, "svc.cluster.local", "cluster.local"),
    )


class _Probe:
    """An HTTP probe of one container, with the defaults of Kubernetes."""

    def __init__(self, address: str, container: dict[str, Any], name: str) -> None:
        self.passes = False  # from a success until it has failed
        self._rule = {"periodSeconds": 10, "timeoutSeconds": 1, "failureThreshold": 3} | container[name]
        (port,) = (each["containerPort"] for each in container["ports"] if each["name"] == self._rule["httpGet"]["port"])
        self._target = address, port
        self._failures = 0
        self._due = 0.0

    @property
    def has_failed(self) -> bool:
        return bool(self._failures >= self._rule["failureThreshold"])

    def run_if_due(self) -> None:
        if time.monotonic() >= self._due:
            self._due = time.monotonic() + self._rule["periodSeconds"]
            succeeds = self._succeeds()
            self._failures = 0 if succeeds else self._failures + 1
            self.passes = succeeds or (self.passes and not self.has_failed)

    def _succeeds(self) -> bool:
        with closing(http.client.HTTPConnection(*self._target, timeout=self._rule["timeoutSeconds"])) as connection:
            try:
                connection.request("GET", self._rule["httpGet"]["path"])
                with connection.getresponse() as response:
                    return response.status < http.client.BAD_REQUEST
            except OSError, http.client.HTTPException:
                return False


class Pod:
    """A pod with one container. ``volumes`` has the folder of each volume, by its name in the template."""

    def __init__(self, name: str, subdomain: str, template: dict[str, Any], volumes: Mapping[str, Path], sandbox: Sandbox) -> None:
        self.name = name
        self.subdomain = subdomain
        self.template = template
        self.labels: dict[str, str] = template["metadata"]["labels"]
        self.sandbox = sandbox
        self.created_at, self.gone_at = time.monotonic(), float("inf")
        self.exits: list[int] = []  # the status before each restart
        self._definition = _definition(name, subdomain, template, volumes)
        (self._spec,) = template["spec"]["containers"]
        self._readiness = [(0.0, False)]  # each change, with its time
        self._deleted = threading.Event()
        self._supervisor = threading.Thread(target=self._supervise, daemon=True)

    def start(self, engine: Engine) -> None:
        self._engine = engine
        self.container = engine.run(self._definition, self.sandbox)
        if self.template["spec"].get("restartPolicy", "Always") == "Always":
            self._supervisor.start()

    def was_ready(self, seconds_ago: float = 0.0) -> bool:
        """Return whether the pod was ready, and not terminating."""
        then = time.monotonic() - seconds_ago
        return next(is_ready for since, is_ready in reversed(self._readiness) if since <= then)

    def terminate(self) -> int:
        """Run the preStop hook and stop the container, both within the grace period. Return the exit status."""
        deadline = time.monotonic() + self.template["spec"].get("terminationGracePeriodSeconds", 30)
        self._stop_supervising()
        if "lifecycle" in self._spec and self.container.status is None:
            hook = self.container.execute(*self._spec["lifecycle"]["preStop"]["exec"]["command"])
            assert hook.returncode == 0 or self.container.status is not None, hook.stdout
        status = self.container.stop(deadline - time.monotonic())
        self.crash()
        return status

    def crash(self) -> None:
        """End the pod at once, as the failure of its host does."""
        self._stop_supervising()
        self.sandbox.close()
        self.gone_at = time.monotonic()

    def _stop_supervising(self) -> None:
        self._deleted.set()
        if self._supervisor.is_alive():
            self._supervisor.join()
        self._set_ready(False)

    def _set_ready(self, is_ready: bool) -> None:
        if is_ready != self._readiness[-1][1]:
            self._readiness.append((time.monotonic(), is_ready))

    def _supervise(self) -> None:
        while (status := self._probe_until_exit()) is not None:
            self._set_ready(False)
            self.exits.append(status)
            if self._deleted.wait(_BACKOFF_SECONDS if len(self.exits) > 1 else 0):
                return
            self.container = self._engine.run(self._definition, self.sandbox)

    def _probe_until_exit(self) -> int | None:
        """Return the container's exit status, or None once the pod is deleted."""
        names = ("startupProbe", "livenessProbe", "readinessProbe")
        startup, liveness, readiness = (_Probe(self.sandbox.address, self._spec, name) for name in names)
        while self.container.status is None:
            if self._deleted.wait(_TICK_SECONDS):
                return None
            for probe in (liveness, readiness) if startup.passes else (startup,):
                probe.run_if_due()
            if startup.has_failed or liveness.has_failed:
                self.container.kill()
            self._set_ready(readiness.passes)
        return self.container.status
