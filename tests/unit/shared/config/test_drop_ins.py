"""Drop-in files."""

from functools import partial

import pytest

from natsfleet.shared.config.drop_ins import list_drop_ins
from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import load_options
from tests.kit.config_files import make_file_reader

SHIPPED = """
server_name: n1, max_connections: 5
jetstream { store_dir: "/data", domain: hub }
leafnodes { port: 7422, no_advertise: true }
accounts { A { users: [{ user: a, password: a }] } }
fleet { data_dir: "/data" }
"""


def load(files):
    def list_directory(folder):
        names = {path.removeprefix(f"{folder}/").partition("/")[0] for path in files if path.startswith(f"{folder}/")}
        if not names:
            raise PermissionError(13, "Permission denied")
        return list(names)

    find = partial(list_drop_ins, "local", list_directory=list_directory)
    return load_options(
        flags=FlagOverrides(config_file="node.conf"),
        environ={"KEY": "secret"},
        read_file=make_file_reader({"node.conf": SHIPPED} | files),
        drop_ins=lambda name: find(server_name=name),
    )


def test_blocks_merge_at_every_depth_without_a_warning():
    text = (
        "JetStream { key: $KEY }\nleaf { advertise: 'hub:1' }\naccounts { A { limits { max_connections: 3 } }, a {} }"
    )
    options = load({"local/own.conf": text}).options
    assert (options.store_dir, options.jetstream.encryption_key) == ("/data", "secret")
    assert (options.leafnodes.port, options.leafnodes.advertise, options.file_warnings) == (7422, "hub:1", ())
    assert {account.name: len(account.users) for account in options.accounts} == {"A": 1, "a": 0}


def test_later_files_and_the_nodes_own_win():
    files = {
        f"local/{name}": f"max_connections: {number}" for number, name in enumerate(("a.conf", "b.conf", "n1/a.conf"))
    }
    ignored = dict.fromkeys(("local/n2/a.conf", "local/z.conf.rejected", "local/.#z.conf", "local/README.md"), "{")
    loaded = load(files | ignored)
    assert (loaded.options.max_connections, loaded.files.drop_ins) == (2, tuple(files))
    assert loaded.options.config_digest != load(ignored).options.config_digest


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_from_windows_are_read(encoding):
    assert load({"local/OWN.CONF": "# é\r\nmax_connections: 7 \r\n".encode(encoding)}).options.max_connections == 7


@pytest.mark.parametrize(
    ("files", "error"),
    [
        ({}, "NATSFLEET_CONFIG_DIR: open local: permission denied"),
        ({"local/own.conf": "tls {"}, "local/own.conf: "),
        ({"local/own.conf": "fleet { routers: 0 }\nfleet { long_step: 1s }"}, "local/own.conf:1:8: routers must be"),
        ({"local/own.conf": "fleet { backup_grnat: read }"}, 'local/own.conf:1:8: unknown field "backup_grnat"'),
    ],
)
def test_mistake_is_never_passed_over(files, error):
    with pytest.raises(ConfigError, match=error):
        load(files)
