"""Compares a container with the service that the compose files define. No I/O.

Docker does not keep the service from which Compose created a container, so it is read back from the container's settings.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, TypeAlias, TypedDict, cast

from natsfleet.shared.wire.times import format_go_duration
from natsfleet.tools.upgrade.risks import Risk

Service: TypeAlias = dict[str, object]
"""The options of a service, as `docker compose config` prints them. That doubles every dollar sign."""

_OWN_LABELS: Final = ("com.docker.compose.", "desktop.docker.io/")
_ANONYMOUS_VOLUME: Final = re.compile(r"[0-9a-f]{64}")
_PROXY_VARIABLE: Final = re.compile(r"(?i)(http|https|ftp|no|all)_proxy")
"""The Docker client adds these from its own configuration."""
_DEFAULT_SHM_BYTES: Final = 64 << 20
_MAY_HOLD_SECRETS: Final = ("command", "entrypoint", "healthcheck", "labels", "logging")
_HTTP_API_PORT: Final = 8280
_STATE_DIRECTORIES: Final = ("/var/lib/natsfleet", "/etc/natsfleet/secrets")
_GUARDED_VARIABLES: Final = {
    "NATS_TOKEN": Risk("NATS_TOKEN", "clients would need another token, or none"),
    "CLIENT_ADVERTISE": Risk("NATS_HOST", "clients would be sent to another address"),
    "NATSFLEET_CONFIG_DIR": Risk("NATSFLEET_CONFIG_DIR", "the node would read other settings"),
}


class Mount(TypedDict, total=False):
    """An entry of a service's `volumes`."""

    type: str
    source: str
    target: str
    read_only: bool
    bind: dict[str, bool]
    volume: dict[str, bool]


class Port(TypedDict, total=False):
    """An entry of a service's `ports`."""

    mode: str
    host_ip: str
    target: int
    published: str
    protocol: str


class ContainerConfig(TypedDict, total=False):
    """The `Config` of a container or an image."""

    Image: str
    Cmd: list[str] | None
    Entrypoint: list[str] | None
    Env: list[str] | None
    Labels: dict[str, str] | None
    Healthcheck: dict[str, object] | None
    StopTimeout: int | None


class _Binding(TypedDict):
    HostIp: str
    HostPort: str


class _EngineMount(TypedDict, total=False):
    Type: str
    Source: str
    Target: str
    ReadOnly: bool


class _Ulimit(TypedDict):
    Name: str
    Soft: int
    Hard: int


class _HostConfig(TypedDict, total=False):
    Binds: list[str] | None
    Mounts: list[_EngineMount] | None
    PortBindings: dict[str, list[_Binding]] | None
    Tmpfs: dict[str, str] | None
    Ulimits: list[_Ulimit] | None
    RestartPolicy: dict[str, object]
    LogConfig: dict[str, object]
    NetworkMode: str
    ExtraHosts: list[str] | None


class _MountPoint(TypedDict, total=False):
    """`Name` is set for a volume, and `Source` is the path on the host."""

    Name: str
    Source: str
    Destination: str
    RW: bool


class _State(TypedDict):
    Status: str


class Container(TypedDict):
    """The output of `docker inspect`. `Image` is the image's ID."""

    Id: str
    Image: str
    Config: ContainerConfig
    HostConfig: _HostConfig
    State: _State
    Mounts: list[_MountPoint]


class Surroundings(NamedTuple):
    """What a container's settings refer to: its image, the project's volumes by name, and its services by container ID."""

    image: ContainerConfig
    volume_keys: Mapping[str, str]
    services: Mapping[str, str]


def get_labels(container: Container) -> dict[str, str]:
    """Return a container's labels."""
    return container["Config"].get("Labels") or {}


def get_environment(service: Service) -> dict[str, str | None]:
    """Return a service's variables. One that is passed through from the shell, and is not set there, is None."""
    return cast("dict[str, str | None]", service.get("environment") or {})


def get_mounts(service: Service) -> list[Mount]:
    """Return a service's mounts."""
    return cast("list[Mount]", service.get("volumes") or [])


def get_ports(service: Service) -> list[Port]:
    """Return a service's published ports."""
    return cast("list[Port]", service.get("ports") or [])


def read_definition(container: Container, wanted: Service, around: Surroundings) -> Service:
    """Return the service that the container was created from.

    That is `wanted`, except where the container shows another value. So what is the same is also written in the same way.
    """
    service = dict(wanted)
    for option, value in _observe(container, wanted, around):
        if (value or None) != (wanted.get(option) or None):
            service[option] = value
            if not value:
                del service[option]
    return service


def _observe(container: Container, wanted: Service, around: Surroundings) -> Iterator[tuple[str, object]]:
    config, host = container["Config"], container["HostConfig"]
    for option, key in (
        ("command", "Cmd"),
        ("entrypoint", "Entrypoint"),
        ("user", "User"),
        ("working_dir", "WorkingDir"),
        ("stop_signal", "StopSignal"),
    ):
        value = _escape(config.get(key))
        yield option, None if config.get(key) == around.image.get(key) and value != wanted.get(option) else value
    for option, key in (
        ("read_only", "ReadonlyRootfs"),
        ("privileged", "Privileged"),
        ("init", "Init"),
        ("cpuset", "CpusetCpus"),
        ("cpu_shares", "CpuShares"),
        ("security_opt", "SecurityOpt"),
        ("group_add", "GroupAdd"),
        ("dns", "Dns"),
        ("sysctls", "Sysctls"),
        ("cap_add", "CapAdd"),
        ("cap_drop", "CapDrop"),
    ):
        yield (
            option,
            _prefer(wanted.get(option), host.get(key), key=lambda name: str(name).upper().removeprefix("CAP_")),
        )
    yield "image", config.get("Image") if "image" not in wanted else wanted["image"]
    yield "environment", _read_environment(config, around.image, get_environment(wanted))
    yield "labels", _read_labels(container, around.image)
    yield "healthcheck", _read_healthcheck(config, around.image)
    yield "volumes", _read_mounts(host, wanted, around.volume_keys)
    yield "ports", _read_ports(host, get_ports(wanted))
    yield "depends_on", _read_dependencies(container, wanted)
    yield from _read_resources(host, wanted)
    yield from _read_policies(container, wanted)
    tmpfs = [f"{path}:{options}" if options else path for path, options in (host.get("Tmpfs") or {}).items()]
    yield "tmpfs", _prefer(wanted.get("tmpfs"), tmpfs)
    hosts = [entry.replace(":", "=", 1) for entry in host.get("ExtraHosts") or ()]
    yield "extra_hosts", _prefer(wanted.get("extra_hosts"), hosts, key=lambda entry: re.sub("[=:]", "", str(entry)))
    holder = around.services.get(host.get("NetworkMode", "").removeprefix("container:"))
    if holder or str(wanted.get("network_mode")).startswith("service:"):
        yield "network_mode", holder and f"service:{holder}"
        yield "networks", None if holder else {"default": None}


def _prefer(wanted: object, observed: object, *, key: Callable[[object], str] = str) -> object:
    """Return `wanted` if it is the same list in another order or spelling."""
    if isinstance(wanted, list) and isinstance(observed, list) and set(map(key, wanted)) == set(map(key, observed)):
        return wanted
    return observed


def _escape(value: object) -> object:
    if isinstance(value, list):
        return list(map(_escape, value))
    return value.replace("$", "$$") if isinstance(value, str) else value


def _read_environment(config: ContainerConfig, image: ContainerConfig, wanted: Mapping[str, str | None]) -> object:
    variables: dict[str, object] = {name: None for name, value in wanted.items() if value is None}
    for entry in config.get("Env") or ():
        name, has_value, value = entry.partition("=")
        is_implied = entry in (image.get("Env") or ()) or _PROXY_VARIABLE.fullmatch(name)
        if has_value and (not is_implied or wanted.get(name) == _escape(value)):
            variables[name] = _escape(value)
    return variables


def _read_labels(container: Container, image: ContainerConfig) -> object:
    inherited = image.get("Labels") or {}
    labels = get_labels(container).items()
    return {
        key: _escape(text) for key, text in labels if not key.startswith(_OWN_LABELS) and inherited.get(key) != text
    }


def _read_healthcheck(config: ContainerConfig, image: ContainerConfig) -> object:
    check, inherited = config.get("Healthcheck") or {}, image.get("Healthcheck") or {}
    if check.get("Test") == ["NONE"]:
        return {"disable": True}
    if check == inherited:
        return None
    found: dict[str, object] = {"test": _escape(check.get("Test")), "retries": check.get("Retries")}
    for option in ("interval", "timeout", "start_period", "start_interval"):
        if isinstance(duration_ns := check.get(option.title().replace("_", "")), int) and duration_ns:
            found[option] = format_go_duration(duration_ns)
    return {option: value for option, value in found.items() if value}


def _read_mounts(host: _HostConfig, service: Service, volume_keys: Mapping[str, str]) -> list[Mount]:
    mounts = list(host.get("Mounts") or ())
    for source, target, *options in (bind.split(":") for bind in host.get("Binds") or ()):
        kind, is_read_only = "bind" if source.startswith("/") else "volume", "ro" in ",".join(options).split(",")
        mounts.append(_EngineMount(Type=kind, Source=source, Target=target, ReadOnly=is_read_only))
    # Compose mounts each of a service's `secrets` and `configs` as a file.
    files = cast("list[Mount]", [*_as_list(service.get("secrets")), *_as_list(service.get("configs"))])
    provided = {each.get("target") or each["source"] for each in files}
    wanted, found = get_mounts(service), []
    for mount in mounts:
        kind, source, target = mount["Type"], mount.get("Source", ""), mount["Target"]
        if not provided.isdisjoint((target, target.removeprefix("/run/secrets/"), target.removeprefix("/"))):
            continue
        entry = Mount(type=kind, target=target)
        if source and not _ANONYMOUS_VOLUME.fullmatch(source):
            entry["source"] = volume_keys.get(source, source)
        if mount.get("ReadOnly"):
            entry["read_only"] = True
        same = next((each for each in wanted if _describe_mount(each) == _describe_mount(entry)), None)
        if same is not None or "source" in entry or kind != "volume":  # otherwise it is a VOLUME of the image
            found.append(
                same or entry | (Mount(bind={"create_host_path": True}) if kind == "bind" else Mount(volume={}))
            )
    targets = [each["target"] for each in wanted]
    return sorted(found, key=lambda each: targets.index(each["target"]) if each["target"] in targets else len(targets))


def _as_list(value: object) -> list[object]:
    return value if isinstance(value, list) else []


def _read_ports(host: _HostConfig, wanted: Sequence[Port]) -> list[Port]:
    found = []
    for key, bindings in (host.get("PortBindings") or {}).items():
        target, _, protocol = key.partition("/")
        for binding in bindings:
            port = Port(mode="ingress", target=int(target), protocol=protocol)
            port |= Port(host_ip=binding["HostIp"]) if binding["HostIp"] else Port()
            port |= Port(published=binding["HostPort"]) if binding["HostPort"] else Port()
            found.append(next((each for each in wanted if _describe_port(each) == _describe_port(port)), port))
    targets = [each["target"] for each in wanted]
    return sorted(found, key=lambda each: targets.index(each["target"]) if each["target"] in targets else len(targets))


def _read_dependencies(container: Container, service: Service) -> object:
    wanted = cast("dict[str, dict[str, object]]", service.get("depends_on") or {})
    if not (label := get_labels(container).get("com.docker.compose.depends_on")):
        return wanted  # --no-deps leaves the label empty
    found = {}
    for name, condition, restart in (entry.split(":") for entry in label.split(",")):
        required = wanted.get(name, {}).get("required", True)
        found[name] = {"condition": condition, "required": required} | ({"restart": True} if restart == "true" else {})
    return found


def _read_resources(host: _HostConfig, wanted: Service) -> Iterator[tuple[str, object]]:
    """A limit can be written in two ways. It is read back in the one that the files use."""
    deploy = cast("dict[str, dict[str, dict[str, object]]]", wanted.get("deploy") or {})
    resources = {kind: dict(values) for kind, values in deploy.get("resources", {}).items()}
    for option, key, kind, name in (
        ("mem_limit", "Memory", "limits", "memory"),
        ("mem_reservation", "MemoryReservation", "reservations", "memory"),
        ("cpus", "NanoCpus", "limits", "cpus"),
        ("pids_limit", "PidsLimit", "limits", "pids"),
    ):
        number = cast("int", host.get(key) or 0)
        value = number and {"memory": str(number), "cpus": number / 1e9, "pids": number}[name]
        if name not in resources.get(kind, {}):
            yield option, value
        elif not value:
            del resources[kind][name]
        elif float(str(resources[kind][name])) != float(str(value)):
            resources[kind][name] = value
    if resources != deploy.get("resources", {}):
        left = {kind: values for kind, values in resources.items() if values}
        rest = deploy | {"resources": left}
        yield "deploy", rest if any(rest.values()) else None
    # The engine fills in these, so a value counts only if it is not the default.
    swap, shm = host.get("MemorySwap") or 0, host.get("ShmSize") or 0
    if "memswap_limit" in wanted or swap not in (0, -1, 2 * cast("int", host.get("Memory") or 0)):
        yield "memswap_limit", swap and str(swap)
    if "shm_size" in wanted or shm != _DEFAULT_SHM_BYTES:
        yield "shm_size", shm and str(shm)


def _read_policies(container: Container, wanted: Service) -> Iterator[tuple[str, object]]:
    host = container["HostConfig"]
    policy = host.get("RestartPolicy", {})
    restart = f"{policy.get('Name') or 'no'}:{policy.get('MaximumRetryCount', 0)}".removesuffix(":0")
    if "restart_policy" not in cast("Service", wanted.get("deploy") or {}) and restart != wanted.get("restart", "no"):
        yield "restart", restart != "no" and restart
    timeout_s = container["Config"].get("StopTimeout")
    yield "stop_grace_period", timeout_s and format_go_duration(timeout_s * 1_000_000_000)
    # The engine's own defaults for these are not known, so they are compared only if the files set them.
    if "logging" in wanted:
        log = host.get("LogConfig", {})
        logging = {"driver": log.get("Type"), "options": log.get("Config")}
        is_default = logging["driver"] in ("", "json-file") and not logging["options"]
        same = logging | cast("Service", wanted["logging"]) == logging
        yield "logging", wanted["logging"] if same else not is_default and {k: v for k, v in logging.items() if v}
    if "ulimits" in wanted:
        written = cast("dict[str, object]", wanted["ulimits"])
        limits: dict[str, object] = {}
        for each in host.get("Ulimits") or ():
            is_single = written.get(each["Name"]) == each["Soft"] == each["Hard"]
            limits[each["Name"]] = each["Soft"] if is_single else {"soft": each["Soft"], "hard": each["Hard"]}
        yield "ulimits", limits


def describe_differences(old: Service, new: Service) -> list[str]:
    """Return a line for each difference. Values that may be secrets are left out."""
    lines = []
    for option in sorted(old.keys() | new.keys()):
        before, after = old.get(option) or None, new.get(option) or None
        if before == after:
            continue
        if option == "environment":
            was, now = get_environment(old), get_environment(new)
            for name in sorted(name for name in was.keys() | now.keys() if was.get(name) != now.get(name)):
                verb = "added" if was.get(name) is None else "removed" if now.get(name) is None else "changed"
                lines.append(f"variable {name}: {verb}")
        elif option in ("volumes", "ports"):
            removed, added = (_list_entries(service, option) for service in (old, new))
            lines += [f"{option[:-1]} {entry}: removed" for entry in removed if entry not in added]
            lines += [f"{option[:-1]} {entry}: added" for entry in added if entry not in removed]
            lines += [f"{option}: order or options changed"] * (set(removed) == set(added))
        elif option in _MAY_HOLD_SECRETS or isinstance(before, dict) or isinstance(after, dict):
            lines.append(f"{option}: changed")
        else:
            lines.append(f"{option}: {before or 'none'} -> {after or 'none'}")
    return lines


def _list_entries(service: Service, option: str) -> list[str]:
    if option == "ports":
        return list(map(_describe_port, get_ports(service)))
    return list(map(_describe_mount, get_mounts(service)))


def _describe_mount(mount: Mount) -> str:
    return f"{mount.get('source', mount['type'])}:{mount['target']}{':ro' * mount.get('read_only', False)}"


def _describe_port(port: Port) -> str:
    return (
        f"{port.get('host_ip', '0.0.0.0')}:{port.get('published', '')}:{port['target']}/{port.get('protocol', 'tcp')}"
    )


def find_risks(old: Service, new: Service) -> list[Risk]:
    """Return the differences that a wrong shell would cause, and that would open the node or move it."""
    risks = []
    was, now = get_environment(old), get_environment(new)
    for name in sorted(name for name in was.keys() | now.keys() if (was.get(name) or "") != (now.get(name) or "")):
        if (risk := _GUARDED_VARIABLES.get(name)) and (was.get(name) or name == "NATS_TOKEN"):
            state = "has another value in this shell" if now.get(name) else "is not set in this shell"
            cause = f"the node was started with a different {risk.name}, which {state}"
            risks.append(Risk(risk.name, f"{cause}; {risk.text}"))
        elif was.get(name) and name in now and not now[name]:
            risks.append(Risk(name, f"the variable {name} would be empty; is it set in this shell?"))
    mounted = {mount["target"]: mount.get("source") for mount in get_mounts(new)}
    for mount in get_mounts(old):
        target = mount["target"]
        if target in (*_STATE_DIRECTORIES, was.get("DATA_DIR")) and mounted.get(target) != mount.get("source"):
            risks.append(
                Risk("volumes", f"{target} would no longer be {mount.get('source')}, which holds the node's state")
            )
    if any(risk.name == "NATS_TOKEN" for risk in risks):
        return risks  # the token also decides on which interfaces the ports are published
    for port in get_ports(old):
        same = [each for each in get_ports(new) if each["target"] == port["target"]]
        if not same and port["target"] == _HTTP_API_PORT and not now.get("NATSFLEET_HTTP_API"):
            continue  # the files of release 1.2.0, to which a rollback returns, have no HTTP API
        if {each.get("host_ip") or "0.0.0.0" for each in same} != {
            each.get("host_ip") or "0.0.0.0" for each in get_ports(old) if each["target"] == port["target"]
        } or port.get("published") not in [each.get("published") for each in same]:
            instead = ", ".join(map(_describe_port, same)) or "nothing"
            risks.append(Risk("ports", f"port {_describe_port(port)} would be replaced by {instead}; check NATS_BIND"))
    return risks
