"""A lab of hosts: network namespaces on a bridge, with IPv4, IPv6, a DNS server, slow links and a TCP proxy.

The hosts have no route out of the lab, and the DNS server forwards nothing. Requires root and `make tools`.
"""

from __future__ import annotations

import itertools
import os
import random
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import httpx

from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually_blocking
from tests.kit.network_namespaces import run_ip
from tests.kit.servers import ServerKind, netns_prefix
from tests.kit.warm_starts import REPOSITORY

DOMAIN = "lab.test"
BOTH_FAMILIES = (4, 6)
_WITH_RESOLV_CONF = ("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/resolv.conf && exec "$@"')
_labs = itertools.count()


def dns_name(host: str) -> str:
    return f"{host.replace('_', '-')}.{DOMAIN}"


class Lab(Deployment):
    """A deployment with a host for each server. Servers listen on all addresses and know each other by name.

    `families` are the IP versions for which the DNS server has records. The test reaches every host over IPv4.
    """

    def __init__(self, kind: ServerKind, folder: Path, stack: ExitStack, families: tuple[int, ...]) -> None:
        super().__init__(kind, folder)
        self._stack = stack
        self._families = families
        self._bridge = f"nl{os.getpid():x}{next(_labs) % 10}"
        self._subnet = random.SystemRandom().sample(range(1, 255), 2)
        self.test_ip = self._ips(1)[4]
        self._numbers = itertools.count(2)
        self._namespaces: dict[str, str] = {}
        self._addresses: dict[str, dict[int, str]] = {}
        self._groups: dict[str, tuple[str, ...]] = {}
        self._records = folder / "records"
        self._dns: subprocess.Popen[bytes] | None = None
        run_ip(f"link add {self._bridge} address 02:00:00:00:01:01 type bridge mcast_snooping 0")
        stack.callback(run_ip, f"link del {self._bridge}")
        run_ip(f"addr add {self.test_ip}/24 dev {self._bridge}", f"link set {self._bridge} up")
        (folder / "resolv.conf").write_text(f"nameserver {self.ip('dns')}\n")
        flags = "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/"
        self._dns = self.run("dns", "dnsmasq", *flags.split(), f"--addn-hosts={self._records}")
        eventually_blocking(self._count_dns_loads, what="the DNS server")

    # Hosts and names.

    def ip(self, host: str, family: int = 4) -> str:
        self.namespace(host)
        return self._addresses[host][family]

    def namespace(self, host: str) -> str:
        """Return a host's network namespace, creating the host on first use."""
        if host not in self._namespaces:
            name = self._namespaces[host] = f"{self._bridge}h{len(self._namespaces)}"
            run_ip(f"netns add {name}")
            self._stack.callback(run_ip, f"netns del {name}")
            run_ip(
                f"link add {name} type veth peer name eth0 netns {name}", f"link set {name} master {self._bridge} up"
            )
            self._stack.callback(run_ip, f"link del {name}")
            run_ip("link set lo up", "link set eth0 up", netns=name)
            self.renumber(host)
        return self._namespaces[host]

    def renumber(self, host: str, *, updates_dns: bool = True) -> None:
        """Give a host new addresses. Its connections go silent. Without `updates_dns`, its records stay for now."""
        ips = self._addresses[host] = self._ips(next(self._numbers))
        commands = (
            "addr flush dev eth0 scope global",
            f"addr add {ips[4]}/24 dev eth0",
            f"addr add {ips[6]}/64 dev eth0 nodad",
        )
        run_ip(*commands, netns=self._namespaces[host])
        if updates_dns:
            self._write_records()

    def name_group(self, group: str, *hosts: str) -> str:
        """Give one name the addresses of several hosts, as a headless service has. Return the full name."""
        for host in hosts:
            self.namespace(host)
        self._groups[group] = hosts
        self._write_records()
        return dns_name(group)

    def run(self, host: str, program: str, *arguments: str) -> subprocess.Popen[bytes]:
        """Run a program on a host until the lab closes."""
        path = shutil.which(program, path=f"{REPOSITORY}/.tools/bin:{os.environ['PATH']}:/usr/sbin")
        assert path, f"{program} not found; run `make tools`"
        with (self.folder / f"{host}.log").open("ab") as log:
            command = [*netns_prefix(self.namespace(host)), path, *arguments]
            process = self._stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log)
            )
        self._stack.callback(process.kill)
        return process

    def _ips(self, number: int) -> dict[int, str]:
        return {4: "10.{}.{}.{}".format(*self._subnet, number), 6: "fd00:{}:{}::{}".format(*self._subnet, number)}

    def _write_records(self) -> None:
        names = {host: (host,) for host in self._addresses} | self._groups
        self._records.write_text(
            "".join(
                f"{self._addresses[host][family]} {dns_name(name)}\n"
                for name, hosts in names.items()
                for host in hosts
                for family in self._families
            )
        )
        if self._dns is not None:
            loads = self._count_dns_loads()
            self._dns.send_signal(signal.SIGHUP)
            eventually_blocking(lambda: self._count_dns_loads() > loads, what="the new DNS records")

    def _count_dns_loads(self) -> int:
        return (self.folder / "dns.log").read_text().count(f"read {self._records}")

    # What lies between hosts.

    def slow_down(self, host: str, *, round_trip_s: float, kbit_per_s: int) -> None:
        """Put a slow link between a host and the lab. Only the test keeps a fast way to it, at `Server.host`."""
        inner, modem = self.namespace(host), f"{host}_modem"
        outer, switch = self.namespace(modem), self.folder / f"{host}.vde"
        run_ip(f"link add slow netns {inner} type veth peer name host netns {outer}", f"link set {inner} nomaster")
        for side, device in (("a", "host"), ("b", "eth0")):
            run_ip(f"tuntap add tap{side} mode tap", f"link add br{side} up type bridge mcast_snooping 0", netns=outer)
            run_ip(*(f"link set {each} master br{side} up" for each in (device, f"tap{side}")), netns=outer)
            shaping = f"tc -n {outer} qdisc add dev tap{side} root tbf rate {kbit_per_s}kbit burst 3200 latency 2s"
            subprocess.run(shaping.split(), check=True)
        self.run(modem, "vde_switch", "--hub", "--tap", "tapa", "--sock", str(switch))
        eventually_blocking((switch / "ctl").exists, what="the switch")
        self.run(modem, "wirefilter", "-v", f"{switch}:tap://tapb", "-d", str(round(round_trip_s * 500)))
        ips, test = self._addresses[host], self.test_ip
        moved = "addr flush dev eth0", f"addr add {ips[4]}/24 dev slow", f"addr add {ips[6]}/64 dev slow nodad"
        run_ip(*moved, "link set slow up", f"route add {test} dev eth0 src {ips[4]}", netns=inner)
        run_ip(f"route add {ips[4]} dev {inner} src {test}")

    def set_slow_link(self, host: str, *, is_up: bool) -> None:
        """Drop all packets on a host's slow link, or pass them again. Neither end is told."""
        run_ip(f"link set bra {'up' if is_up else 'down'}", netns=self.namespace(f"{host}_modem"))

    def start_proxy(self, host: str, port: int, *, idle_s: int = 60, sends_header: bool = False) -> str:
        """Run HAProxy in TCP mode, on the host `proxy`, in front of a port. Return its address."""
        config = self.folder / f"haproxy-{port}.cfg"
        config.write_text(
            f"global\nmaxconn 100\nlisten nats\nmode tcp\nbind :::{port} v4v6\ntimeout connect 5s\n"
            f"timeout client {idle_s}s\ntimeout server {idle_s}s\n"
            f"server nats {self.ip(host)}:{port}{' send-proxy-v2' * sends_header}\n"
        )
        self.run("proxy", "haproxy", "-db", "-f", str(config))
        listeners = [*netns_prefix(self.namespace("proxy")), "ss", "-Hltn", f"sport = {port}"]
        eventually_blocking(lambda: subprocess.check_output(listeners), what="the proxy")
        return f"{dns_name('proxy')}:{port}"

    # Servers.

    def start(self, name: str, config: str, **options: Any) -> None:
        wrapper = (*_WITH_RESOLV_CONF, str(self.folder / "resolv.conf"))
        super().start(name, config, listen="0.0.0.0:4222", network=self.namespace(name), wrapper=wrapper, **options)

    def restart(self, name: str) -> None:
        super().restart(name)
        self.servers[name].host = self.ip(name)

    def host(self, name: str) -> str:
        self.namespace(name)
        return dns_name(name)

    def listen(self, address: str) -> str:
        return f"port: {address.rpartition(':')[2]}"

    def tls(self, name: str, *, host: str = "") -> str:
        """Return a `tls` block whose certificate is valid for the lab's names, and for no address."""
        return self.tls_block(self.authority.issue(name, subject=[("CN", name)], dns=[f"*.{DOMAIN}"]))

    def page(self, name: str, path: str) -> Any:
        """Return a monitoring page of a server with `http_port: 8222`."""
        return httpx.get(f"http://{self[name].host}:8222{path}", trust_env=False, verify=False, timeout=15).json()


@contextmanager
def lab_of_hosts(kind: ServerKind, folder: Path, *, families: tuple[int, ...] = BOTH_FAMILIES) -> Iterator[Lab]:
    with ExitStack() as stack:
        lab = Lab(kind, folder, stack, families)
        stack.callback(lab.close)
        yield lab
