"""The deployments of the matrix. Each function starts servers and returns its sites by name."""

from __future__ import annotations

import json
from dataclasses import replace

from tests.kit import jwts
from tests.kit.eventually import eventually_blocking
from tests.kit.ports import free_ports
from tests.kit.servers import ServerKind
from tests.topology.rate_limit_scenarios import TAGS
from tests.topology.sites import Site

SERVICES = ("data.>", "$KV.>", "$O.>", "$JS.ACK.>", "$JS.FC.>", "$JS.SNAPSHOT.>")
STREAMS = ("inbox.>", "copy.>", "$JS.EVENT.>")
SHARED = [("service", subject) for subject in SERVICES] + [("stream", subject) for subject in STREAMS]
ACCOUNTS = f"""
accounts {{
  APP {{
    jetstream: enabled, users: [{{user: app, password: app}}]
    exports: [
      {{service: "$JS.API.>", response_type: stream}}
      {", ".join(f'{{service: "{subject}", allow_trace: true}}' for subject in SERVICES)}
      {", ".join(f'{{stream: "{subject}"}}' for subject in STREAMS)}
    ]
  }}
  GUEST {{
    jetstream: enabled, users: [{{user: guest, password: guest}}]
    imports: [
      {{service: {{account: APP, subject: "$JS.API.>"}}, to: "APP.API.>"}}
      {", ".join(f'{{{kind}: {{account: APP, subject: "{subject}"}}}}' for kind, subject in SHARED)}
    ]
  }}
  SYS {{ users: [{{user: sys, password: sys}}] }}
}}
system_account: SYS
"""
EDGE_ACCOUNTS = "accounts { APP { users: [{user: app, password: app}] }, SYS {} }\nsystem_account: SYS\n"
GUEST = {"user": "guest", "password": "guest"}
IN_HUB_DOMAIN = "jetstream { enabled: false, domain: hub }\n"
UNLIMITED_JETSTREAM = {"mem_storage": -1, "disk_storage": -1, "streams": -1, "consumer": -1}


def via_import(site):
    return replace(site, login=GUEST, api="APP.API")


def remotes(address, users=("app",)):
    entries = ", ".join(f'{{url: "nats://{user}:{user}@{address}", account: {user.upper()}}}' for user in users)
    return f"leafnodes {{ remotes: [{entries}] }}\n"


def start_hub(fleet, extra_config, *, without_jetstream=()):
    """Start a secured cluster in the domain `hub`. `extra_config` maps each node name to additional configuration."""
    routes = fleet.addresses(*extra_config)
    for name, config in extra_config.items():
        # nats-server counts route URLs as JetStream nodes.
        seeds = [address for seed, address in routes.items() if seed not in without_jetstream]
        cluster = fleet.secured_cluster(name, cluster="HUB", listen=routes[name], routes=seeds)
        jetstream = IN_HUB_DOMAIN if name in without_jetstream else fleet.jetstream(name, "domain: hub")
        fleet.start(name, ACCOUNTS + jetstream + cluster + config)


def standalone(fleet):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"))
    return {"direct": Site(fleet["n1"]), "import": via_import(Site(fleet["n1"]))}


def cluster(fleet):
    start_hub(fleet, dict.fromkeys(("n1", "n2", "n3", "n4"), ""), without_jetstream=["n4"])
    sites = {name: Site(fleet[name], leader="n1") for name in fleet.servers}
    return {
        "leader": sites["n1"],
        "follower": sites["n2"],
        "no_jetstream": sites["n4"],
        "import": via_import(sites["n3"]),
    }


def leafnodes(fleet):
    hub = fleet.addresses("n1", "n2", "n3")
    start_hub(fleet, {name: f"leafnodes {{ {fleet.listen(address)} }}" for name, address in hub.items()})
    for name, address in hub.items():
        fleet.start(f"at_{name}", EDGE_ACCOUNTS + remotes(address))
    edge = fleet.addresses("clustered", "clustered_peer")
    for name, node in zip(edge, ("n2", "n3"), strict=True):
        routes = fleet.secured_cluster(name, cluster="EDGE", listen=edge[name], routes=edge.values())
        fleet.start(name, EDGE_ACCOUNTS + routes + remotes(hub[node]))
    sites = {name: Site(fleet[name], api="$JS.hub.API", kv="$JS.hub.API.$KV", leader="n1") for name in fleet.servers}
    fleet.start("default_domain", EDGE_ACCOUNTS + remotes(hub["n2"]) + "default_js_domain { APP: hub }")
    sites["default_domain"] = Site(fleet["default_domain"], kv="$JS.hub.API.$KV", leader="n1")
    return sites


def shared_domain(fleet):
    hub = fleet.addresses("n1", "n2", "n3")
    start_hub(fleet, {name: f"leafnodes {{ {fleet.listen(address)} }}" for name, address in hub.items()})
    accounts = EDGE_ACCOUNTS.replace("APP {", "APP { jetstream: enabled,") + remotes(hub["n2"], ("app", "sys"))
    fleet.start("no_jetstream", accounts + IN_HUB_DOMAIN)
    fleet.start("extending", accounts + fleet.jetstream("extending", "domain: hub, extension_hint: will_extend"))
    return {name: Site(fleet[name], kv="$JS.hub.API.$KV", leader="n1") for name in ("no_jetstream", "extending")}


def gateway(fleet):
    ports = fleet.addresses("n1", "n2", "n3", "far")

    def block(name, cluster_name, extra_config=""):
        return (
            f"gateway {{ name: {cluster_name}, {fleet.listen(ports[name])}, "
            f"{fleet.tls(f'gateway-{name}')}\n{extra_config} }}\n"
        )

    start_hub(fleet, {name: block(name, "HUB") for name in ("n1", "n2", "n3")})
    # The hub has no URL for FAR, so it would dial an address, for which the lab's certificates are not valid.
    link = f'advertise: "{ports["far"]}", gateways: [{{name: HUB, url: "tls://{ports["n2"]}"}}]'
    fleet.start("far", ACCOUNTS + IN_HUB_DOMAIN + block("far", "FAR", link))
    return {"far": Site(fleet["far"], leader="n1")}


def supercluster(fleet):
    """Three replicas fit only in HUB. FAR has one JetStream node, one server without JetStream and a leafnode."""
    ports, routes = (
        fleet.addresses("n1", "n2", "n3", "far", "far_no_jetstream"),
        fleet.addresses("far", "far_no_jetstream"),
    )
    urls = f'gateways: [{{name: HUB, url: "tls://{ports["n2"]}"}}, {{name: FAR, url: "tls://{ports["far"]}"}}]'

    def block(name, cluster_name):
        return (
            f"gateway {{ name: {cluster_name}, {fleet.listen(ports[name])}, {fleet.tls(f'gateway-{name}')}\n{urls} }}\n"
        )

    start_hub(fleet, {name: block(name, "HUB") for name in ("n1", "n2", "n3")})
    (leaf_port,) = fleet.addresses("far").values()
    far = fleet.jetstream("far", "domain: hub") + f"leafnodes {{ {fleet.listen(leaf_port)} }}\n"
    fleet.start("leafnode", EDGE_ACCOUNTS + remotes(leaf_port))
    for name, jetstream in (("far", far), ("far_no_jetstream", IN_HUB_DOMAIN)):
        cluster = fleet.secured_cluster(name, cluster="FAR", listen=routes[name], routes=routes.values())
        fleet.start(name, ACCOUNTS + jetstream + cluster + block(name, "FAR"))
    sites = {name: Site(fleet[name], leader="n1") for name in fleet.servers}
    leafnode = replace(sites["leafnode"], api="$JS.hub.API", kv="$JS.hub.API.$KV")
    return {"far": sites["far"], "import": via_import(sites["far_no_jetstream"]), "leafnode": leafnode}


class Operator:
    """An operator with a system account and an account that may use JetStream."""

    def __init__(self, folder):
        self._folder = folder
        self.key, self.system, self.app = (jwts.Issuer(kind) for kind in ("operator", "account", "account"))
        self.app_jwt = jwts.account_jwt(self.app, self.key, name="APP", limits=UNLIMITED_JETSTREAM)

    def config(self, name, *, preload_app=True):
        accounts = {self.system: jwts.account_jwt(self.system, self.key, name="SYS")}
        return (
            f'operator: "{jwts.operator_jwt(self.key, system_account=self.system.public)}"\n'
            f'resolver {{ type: full, dir: "{self._folder / f"jwt-{name}"}" }}\n'
        ) + jwts.resolver_preload_config(accounts | ({self.app: self.app_jwt} if preload_app else {}))

    def store_app(self, name):
        """Put the account into a full resolver's directory, as an earlier push would have."""
        directory = self._folder / f"jwt-{name}"
        directory.mkdir()
        (directory / f"{self.app.public}.jwt").write_text(self.app_jwt)

    def login(self, account, **claims):
        user = jwts.Issuer("user")
        path = self._folder / f"{user.public}.creds"
        path.write_text(jwts.format_creds_file(user, jwts.user_jwt(user, account, **claims)))
        return {"user_credentials": str(path)}

    def site(self, server, **options):
        bearer = jwts.user_jwt(jwts.Issuer("user"), self.app, bearer_token=True)
        options["limited_login"] = self.login(self.app, tags=TAGS)
        return Site(server, login=self.login(self.app), mqtt_login={"user": "device", "password": bearer}, **options)


def operator_mode(fleet):
    operator, routes = Operator(fleet.folder), fleet.addresses("n1", "n2", "n3")
    for name, listen in routes.items():
        block = fleet.secured_cluster(name, cluster="HUB", listen=listen, routes=routes.values())
        fleet.start(name, operator.config(name) + fleet.jetstream(name) + block)
    return {"follower": operator.site(fleet["n2"], leader="n1")}


def cache_resolvers(fleet):
    """Only a server without JetStream has the account. The JetStream nodes load it when a client connects to one."""
    operator, routes = Operator(fleet.folder), fleet.addresses("store", "n1", "n2", "n3")
    operator.store_app("store")
    for name, listen in routes.items():
        config = operator.config(name, preload_app=False)
        if name != "store":
            config = config.replace("type: full", "type: cache") + fleet.jetstream(name)
        fleet.start(name, config + fleet.secured_cluster(name, cluster="HUB", listen=listen, routes=routes.values()))
        fleet[name].wait_ready()
    return {"follower": operator.site(fleet["n2"], leader="n1")}


def helm_supercluster(lab):
    """Two clusters of three in operator mode. As in the Helm chart, no listener has a host or an `advertise`."""
    operator = Operator(lab.folder)
    clusters = {cluster: [f"{cluster}{number}" for number in range(3)] for cluster in ("east", "west")}
    gateways = [
        {"name": name, "urls": [f"tls://{lab.name_group(name, *hosts)}:7222"]} for name, hosts in clusters.items()
    ]
    for cluster_name, names in clusters.items():
        routes = json.dumps([f"tls://{lab.host(name)}:6222" for name in names])
        for name in names:
            operator.store_app(name)
            tls = lab.tls(name)
            blocks = f"""
            "cluster": {{ "name": "{cluster_name}", "no_advertise": true, "port": 6222, "routes": {routes}, {tls} }},
            "gateway": {{ "name": "{cluster_name}", "port": 7222, "gateways": {json.dumps(gateways)}, {tls} }},
            "leafnodes": {{ "no_advertise": true, "port": 7422 }},
            "http_port": 8222, "lame_duck_duration": "30s", "lame_duck_grace_period": "10s"
            """
            lab.start(name, operator.config(name, preload_app=False) + lab.jetstream(name) + blocks)
    eventually_blocking(
        lambda: all(
            lab.page(name, "/jsz").get("meta_cluster", {}).get("cluster_size") == 6
            and lab.page(name, "/healthz")["status"] == "ok"
            for name in lab.servers
        )
    )
    site = Site(lab["east1"], login=operator.login(operator.app), leader="east0", cluster="east")
    return {"far": replace(site, server=lab["west1"]), "near": site}


def separate_roles(fleet):
    operator = Operator(fleet.folder)
    config = operator.config("n1") + fleet.jetstream("n1") + f'http: "127.0.0.1:{free_ports(1)[0]}"'
    fleet.start_roles(["monitor", "jetstream_node", "resolver", "router"], config)
    return {"direct": operator.site(fleet["router"])}


def several_routers(fleet):
    start_hub(fleet, dict.fromkeys(("n1", "n2", "n3"), "fleet { routers: 3 }"))
    sites = {name: Site(fleet[name], leader="n1") for name in fleet.servers}
    return {"leader": sites["n1"], "follower": sites["n2"], "import": via_import(sites["n3"])}


BOTH, OURS = tuple(ServerKind), (ServerKind.NATSFLEET,)
LAYOUTS = {
    standalone: (BOTH, ["direct", "import"]),
    cluster: (BOTH, ["leader", "follower", "no_jetstream", "import"]),
    leafnodes: (BOTH, ["at_n1", "at_n2", "at_n3", "clustered", "default_domain"]),
    # nats-server places streams on the leafnode itself, where three replicas do not fit.
    shared_domain: (OURS, ["no_jetstream", "extending"]),
    gateway: (BOTH, ["far"]),
    supercluster: (OURS, ["far", "import", "leafnode"]),
    operator_mode: (BOTH, ["follower"]),
    cache_resolvers: (OURS, ["follower"]),
    separate_roles: (OURS, ["direct"]),
    several_routers: (OURS, ["leader", "follower", "import"]),
}
LAB_LAYOUTS = {
    **{layout: sites for layout, (_, sites) in LAYOUTS.items() if layout not in (standalone, separate_roles)},
    helm_supercluster: ["far", "near"],
}
"""The layouts of several servers, which also run with a host for each."""
