"""`deploy/cluster/run`, which is `make cluster`."""

import re

import httpx

from tests.kit.servers import REPOSITORY
from tests.operations.plain_cluster import plain_cluster


def test_script_prints_a_link_that_logs_in_to_the_console(host, tmp_path):
    (tmp_path / "n1.log").write_text("Console: to log in from this host, open http://localhost:8222/ui#link=earlier\n")
    with plain_cluster(tmp_path, REPOSITORY / ".venv"), httpx.Client(trust_env=False, timeout=60) as http:
        [(url, code)] = re.findall(r"open (http://localhost:8222/ui)#link=(\S+)", (tmp_path / "run.log").read_text())
        proof = http.post(f"{url}/link", json={"code": code}).json()["proof"]
        token = http.post(f"{url}/login", json={"proof": proof}).json()["token"]
        request = {"action": "request", "subject": "$SYS.REQ.USER.INFO", "confirmed": True}
        response = http.post(f"{url}/request", json=request, headers={"authorization": f"Bearer {token}"})
        assert '"$G"' in response.json()["reply"]["payload"]
