"""Builds, commands and monitoring requests on the operator's host."""

import json
import os
import re
import shutil
import socketserver
import subprocess
import sys
import threading
from contextlib import contextmanager

from natsfleet.tools.probe import probe
from tests.kit.eventually import eventually_blocking
from tests.kit.internal_errors import minimal_environment
from tests.kit.servers import REPOSITORY
from tests.kit.tools import find_tool

# A container must mount the real path, because the first line of each installed script names it.
INSTALLED = (REPOSITORY / ".tools" / "installed").resolve()
MONITORS = (8222, 8223, 8224)
_FORWARDER = """#!{python} -IS
import json, os, socket, sys
link = socket.create_connection(("127.0.0.1", {port}))
link.sendall(json.dumps([sys.argv[1:], dict(os.environ)]).encode() + b"\\n")
output, error = json.load(link.makefile())
print(output)
sys.exit(error)
"""


def installed_build():
    assert (INSTALLED / "bin" / "natsfleet").exists(), "missing: the installed wheel. Get it with: make wheel"
    return INSTALLED


def derived_build(folder, *, broken_on=None, unknown_option="", **release):
    """Copy the installed wheel, overriding constants in release.py.

    Its JetStream role crashes on the nodes whose name matches `broken_on`, and it rejects a top-level `unknown_option`.
    """
    [package] = installed_build().glob("lib/*/site-packages/natsfleet")
    shutil.copytree(package, folder / "natsfleet")
    constants = folder / "natsfleet/shared/telemetry/release.py"
    for name, value in release.items():
        constants.write_text(re.sub(rf"(?m)^{name}: Final = .*", f"{name} = {value!r}", constants.read_text()))
    if broken_on is not None:
        with (folder / "natsfleet/jetstream_node/app.py").open("a") as app:
            app.write(f"import re\nif re.match({broken_on!r}, os.environ['NODE_NAME']): import a_missing_dependency\n")
    if unknown_option:
        declarations = folder / "natsfleet/shared/config/options/node.py"
        assert f'"{unknown_option}"' in declarations.read_text()
        declarations.write_text(declarations.read_text().replace(f'"{unknown_option}"', '"renamed"'))
    (folder / "bin").mkdir()
    (folder / "bin/python").symlink_to(sys.executable)
    script = f"import sys\nsys.path.insert(0, {str(folder)!r})\nfrom natsfleet.cli.main import main\nsys.exit(main())\n"
    write_program(folder / "bin/natsfleet", f"#!{INSTALLED}/bin/python\n{script}")
    return folder


def write_program(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


def run(*command, fails=False, cwd=None, stdin="", **environment):
    """Run a command with only PATH and these variables set. Return its combined stdout and stderr."""
    result = subprocess.run(
        list(map(str, command)),
        env=minimal_environment() | environment,
        cwd=cwd,
        input=stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=400,
    )
    assert bool(result.returncode) == fails, f"{command} exited with {result.returncode}:\n{result.stdout}"
    return result.stdout


def nats(*args, server="127.0.0.1:4222", fails=False):
    return run(
        find_tool("nats"), "--no-context", "--timeout=10s", "--server", server, *args, fails=fails, HOME="/nonexistent"
    )


def message_count(stream, *flags, **options):
    return json.loads(nats("stream", "info", stream, "--json", *flags, **options))["state"]["messages"]


def get_page(port, path):
    return probe(f"http://127.0.0.1:{port}{path}")


def until_healthy(ports=MONITORS):
    eventually_blocking(
        lambda: all(get_page(port, "/healthz").status == 200 for port in ports), what=f"/healthz on {ports}"
    )


def versions():
    """Return the versions of the three nodes, with None for a node that is down."""
    matches = [re.search(r'[{,]version="(.*?)"', get_page(port, "/metrics").text) for port in MONITORS]
    return [match and match[1] for match in matches]


@contextmanager
def tcp_server(address, serve):
    """Call `serve` in a thread for each connection. Yield the port."""

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address = daemon_threads = True

        def finish_request(self, request, client_address):
            serve(request)

    with Server(address, None) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@contextmanager
def fake_program(path, handle):
    """Install a program that calls `handle` in this process with its arguments and environment, and prints the result."""

    def serve(link):
        try:
            response = [handle(*json.loads(link.makefile().readline())) or "", None]
        except Exception as error:
            response = ["", repr(error)]
        link.sendall(json.dumps(response).encode())

    with tcp_server(("127.0.0.1", 0), serve) as port:
        write_program(path, _FORWARDER.format(python=sys.executable, port=port))
        yield f"{path.parent}:{os.environ['PATH']}"
