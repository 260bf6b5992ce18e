"""A Kubernetes API server, without controllers."""

import contextlib
import json
import os
import subprocess

import pytest

from tests.conftest import free_port, wait_until
from tests.deployment.test_chart import make_certificate, run, tool


@pytest.fixture
def kubeconfig(tmp_path):
    """Run etcd and kube-apiserver on localhost, and return a kubeconfig for them."""
    store, peers, port = f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}", free_port()
    make_certificate(tmp_path, ["127.0.0.1"])
    token = os.urandom(16).hex()
    (tmp_path / "tokens").write_text(f"{token},admin,1,system:masters\n")
    etcd = [tool("etcd"), "--data-dir=etcd", f"--listen-client-urls={store}", f"--advertise-client-urls={store}"]
    etcd += [f"--listen-peer-urls={peers}", f"--initial-advertise-peer-urls={peers}", f"--initial-cluster=default={peers}"]
    server = [tool("kube-apiserver"), f"--etcd-servers={store}", "--bind-address=127.0.0.1", f"--secure-port={port}"]
    server += ["--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"]
    server += ["--service-cluster-ip-range=10.0.0.0/24,fd00::/112"]
    server += ["--tls-cert-file=tls.crt", "--tls-private-key-file=tls.key", "--token-auth-file=tokens", "--authorization-mode=RBAC"]
    server += ["--service-account-issuer=test", "--service-account-key-file=tls.key", "--service-account-signing-key-file=tls.key"]
    config = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "clusters": [{"name": "test", "cluster": {"server": f"https://127.0.0.1:{port}", "certificate-authority": "ca.crt"}}],
        "users": [{"name": "admin", "user": {"token": token}}],
    }
    file = tmp_path / "kubeconfig"
    file.touch(0o600)
    file.write_text(json.dumps(config))
    with contextlib.ExitStack() as stack:
        for command in (etcd, server):
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=tmp_path)).kill)
        wait_until(lambda: run("kubectl", "get", "--raw=/readyz", kubeconfig=file).returncode == 0, 180, "the API server's start")
        yield file
