"""A private network for containers: a bridge, a DNS server, and a namespace with a firewall for each pod.

All of it lives in new namespaces, which have no route out and end with this process.
"""

from __future__ import annotations

import ctypes
import ipaddress
import os
import socket
import socketserver
import subprocess
import threading
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from twisted.names import dns

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

GATEWAY: Final = "10.77.0.1"
"""The address of the host: of its DNS server and its probes. No firewall blocks it."""
CLIENT: Final = "10.77.0.2"
"""The source address of an application."""
STRANGER: Final = "10.77.0.3"
"""The source address of a pod in another Kubernetes namespace."""
_PODS: Final = ipaddress.ip_network("10.77.128.0/17")
_PREFIX_BITS: Final = 16
_IPV6_PREFIX: Final = "fd77::"
_CLONE_NEWNET: Final = 0x40000000


def in_family(address: str, family: int) -> str:
    """Return a host's address in IPv4 or IPv6. The IPv6 address ends with the IPv4 address."""
    ipv4 = ipaddress.IPv4Address(ipaddress.ip_address(address).packed[-4:])
    return str(ipv4 if family == 4 else ipaddress.IPv6Address(f"{_IPV6_PREFIX}{ipv4}"))


def _assignments(address: str, device: str) -> list[str]:
    lines = [f"address add {in_family(address, 4)}/{_PREFIX_BITS} dev {device}"]
    return lines + [f"address add {in_family(address, 6)}/64 dev {device} nodad"] * socket.has_dualstack_ipv6()


def children(pid: int) -> list[int]:
    """Return the child processes of all threads of a process; none if it has ended."""
    try:
        return [int(each) for file in Path(f"/proc/{pid}/task").glob("*/children") for each in file.read_text().split()]
    except OSError:
        return []


def _configure(lines: Iterable[str], *prefix: str) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)


class Sandbox:
    """The namespaces that the containers of a pod share. Closing it kills all their processes."""

    def __init__(self, address: str) -> None:
        self.address = address
        # Process 1 of the namespace ends with its input, also if this process is killed.
        command = ["unshare", "--net", "--pid", "--fork", "--mount-proc", "cat"]
        self._holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0, start_new_session=True)
        assert self._holder.stdin is not None
        assert self._holder.stdout is not None
        self._holder.stdin.write(b"\n")
        assert self._holder.stdout.read(1), "the namespaces could not be created"
        (self._pid,) = children(self._holder.pid)
        self.enter = ["nsenter", f"--target={self._pid}", "--net", "--pid", "--mount"]
        link = f"pod{self._pid}"
        _configure([f"link add {link} type veth peer name eth0 netns {self._pid}", f"link set {link} master bridge0 up"])
        _configure([*_assignments(address, "eth0"), "link set eth0 up", "link set lo up"], *self.enter)

    def admit_only(self, rules: Iterable[tuple[str, int, int]]) -> None:
        """Drop new connections, except from the host and from each source address to its range of ports."""
        lines = ["add table ip pod", "flush table ip pod", "add chain ip pod input { type filter hook input priority 0; }"]
        matches = ["iif lo", f"ip saddr {GATEWAY}", *(f"ip saddr {source} tcp dport {low}-{high}" for source, low, high in rules)]
        lines += [f"add rule ip pod input {match} accept" for match in matches]
        lines.append("add rule ip pod input tcp flags & (syn | ack) == syn drop")
        subprocess.run([*self.enter, "nft", "--file", "-"], input="\n".join(lines), text=True, check=True)

    def listening_ports(self) -> set[int]:
        """Return the TCP ports that other hosts could connect to, according to the kernel."""
        command = [*self.enter, "ss", "--listening", "--tcp", "--numeric", "--no-header"]
        addresses = [line.split()[3] for line in subprocess.check_output(command, text=True).splitlines()]
        return {int(each.rpartition(":")[2]) for each in addresses if not each.startswith(("127.", "[::1]"))}

    def close(self) -> None:
        if self._holder.returncode is None:
            self._holder.communicate()


class Network:
    """Creates sandboxes, each with an address that was never used before. ``resolve`` gives the DNS server its records."""

    def __init__(self, cleanup: ExitStack) -> None:
        self._cleanup = cleanup
        self.resolve: Callable[[str], list[str]] = lambda name: []
        self.families: tuple[int, ...] = (4,)  # the IP versions in DNS; the first is that of `Sandbox.address`
        self._addresses = _PODS.hosts()

    def sandbox(self) -> Sandbox:
        return self._cleanup.enter_context(closing(Sandbox(in_family(str(next(self._addresses)), self.families[0]))))

    def answer(self, request: tuple[bytes, socket.socket], peer: tuple[str, int], _: object) -> None:
        """Answer a DNS query."""
        message = dns.Message()
        message.fromStr(request[0])
        (query,) = message.queries
        addresses = self.resolve(str(query.name))
        reply = dns.Message(message.id, answer=1, auth=1, recAv=1, rCode=dns.OK if addresses else dns.ENAME)
        reply.queries = [query]
        for family, record in ((4, dns.Record_A), (6, dns.Record_AAAA)):
            if family in self.families and query.type == record.TYPE:
                records = [record(in_family(each, family)) for each in addresses]
                reply.answers = [dns.RRHeader(query.name.name, record.TYPE, payload=each) for each in records]
        request[1].sendto(reply.toStr(), peer)


@contextmanager
def private_network() -> Iterator[Network]:
    """Move this thread, and the threads and processes that it starts, into a new network."""
    libc = ctypes.CDLL(None, use_errno=True)

    def check(result: int) -> None:
        if result:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

    with ExitStack() as stack:
        original = stack.enter_context(Path("/proc/thread-self/ns/net").open("rb"))
        check(libc.unshare(_CLONE_NEWNET))
        stack.callback(lambda: check(libc.setns(original.fileno(), _CLONE_NEWNET)))
        # Without a hardware address of its own, a bridge changes it as links come and go.
        lines = ["link set lo up", "link add bridge0 address 02:00:00:00:00:01 type bridge", "link set bridge0 up"]
        _configure([*lines, *(line for each in (GATEWAY, CLIENT, STRANGER) for line in _assignments(each, "bridge0"))])
        network = Network(stack)
        server = stack.enter_context(socketserver.UDPServer((GATEWAY, 53), network.answer))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        yield network
