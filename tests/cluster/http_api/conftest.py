"""One server for the tests that do not disturb it. Each uses names of its own."""

import pytest

from tests.kit.http_api import ApiClient
from tests.kit.servers import ServerKind, start_server

CONFIG = """
jetstream { store_dir: "$FOLDER" }
accounts {
  APP {
    jetstream: enabled
    users: [
      {user: app, password: app}
      {user: hook, password: hook, permissions: {publish: ["hooks.>", "HOOKS.>"], subscribe: {deny: ">"}}}
      {user: own, password: own, permissions: {publish: {deny: "own.mapped.denied"}, subscribe: "_INBOX_own.>"}}
      {user: slow, password: slow, limits: {max_msgs_per_sec: 1, over_rate: refuse}}
      {user: paced, password: paced, limits: {max_msgs_per_sec: 30, over_rate: refuse}}
    ]
    exports: [{service: "IMPORTED.>"}]
    mappings { "alias.*": "MAPPED.{{wildcard(1)}}", "own.denied": "own.mapped.denied" }
  }
  PLAIN { users: [{user: plain, password: plain}], imports: [{service: {account: APP, subject: "IMPORTED.>"}}] }
}
fleet {
  stamp_publishers: [PLAIN]
  http_api { listen: "127.0.0.1:-1", allowed_origins: "https://app.example.com" }
}
"""


@pytest.fixture(scope="package")
def server():
    server = start_server(ServerKind.NATSFLEET, config=CONFIG)
    yield server
    server.stop()


@pytest.fixture
def api(server):
    with ApiClient(server) as client:
        yield client
