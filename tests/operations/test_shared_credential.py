"""`rolling-upgrade` keeps the leafnode credential of release 1.2.0 for as long as a site depends on it."""

import shutil

from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY
from tests.operations.host import message_count, nats
from tests.operations.plain_cluster import edge_site, leafnode_site, plain_cluster, roll

BUILD = REPOSITORY / ".venv"
SITE = "127.0.0.1:4225"


def test_change_is_refused_until_the_site_has_a_user_or_has_enrolled(host, tmp_path):
    configs = shutil.copytree(REPOSITORY / "deploy/cluster", tmp_path / "configs")
    shipped, own = (configs / "node.conf").read_text(), tmp_path / "local/own.conf"
    listener = 'include "leafnode-listener.conf"'
    (configs / "node.conf").write_text(shipped.replace(listener, f'{listener}\ninclude "../secrets/leafnodes.conf"'))
    (tmp_path / "secrets").mkdir()
    (tmp_path / "secrets/leafnodes.conf").write_text('authorization: {"user": "edge", "password": "shared"}')
    with plain_cluster(tmp_path, BUILD, configs / "run"):
        with leafnode_site(tmp_path, BUILD, "edge:shared"):
            nats("publish", "--jetstream", "events.edge.door", "open", server=SITE)
            (configs / "node.conf").write_text(shipped)
            refusal = roll(tmp_path, "--apply", fails=True)
            assert "locks out 'edge'. Enrol each site" in refusal and "a leafnode user in `local`" in refusal
        assert "locks out 'edge' (not connected)" in roll(tmp_path, "--apply", fails=True)

        own.write_text("leafnodes { authorization { users: [{ user: edge, password: shared }] } }")
        assert "3 reloaded" in roll(tmp_path, "--apply", "--dry-run")
        own.unlink()

        with edge_site(tmp_path, BUILD):
            assert "reloaded 3" in roll(tmp_path, "--apply")
            nats("publish", "--jetstream", "events.edge.door", "closed", server=SITE)
            eventually_blocking(lambda: message_count("EVENTS_edge") == 2)
