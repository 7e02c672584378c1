"""Tries logins at the client port and at the console, from the network namespace in which it runs.

It reads a JSON object from stdin, and prints for each way the names of the logins that were admitted.
"""

import http.client
import json
import ssl
import sys
from urllib.parse import urlsplit

import trio

from natsfleet.shared.client.client import Access, Client
from natsfleet.shared.client.credentials import Login, parse_credentials
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.handshake import TlsPolicy
from natsfleet.shared.client.settings import ConnectionSettings

UNVERIFIED = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
UNVERIFIED.check_hostname, UNVERIFIED.verify_mode = False, ssl.CERT_NONE


async def is_admitted_as_client(address, credentials):
    login = parse_credentials(credentials["creds"]) if "creds" in credentials else Login(**credentials)
    access = Access(login, TlsPolicy(lambda: UNVERIFIED, False, False, False))
    async with trio.open_nursery() as nursery:
        client = Client(ConnectionSettings(url=address), access, start_task=nursery.start_soon)
        try:
            await client.connect()
        except CommandError:
            return False
        client.close()
    return True


def is_admitted_to_console(url, headers, credentials):
    parts = urlsplit(url)
    if parts.scheme == "https":
        link = http.client.HTTPSConnection(parts.netloc, timeout=60, context=UNVERIFIED)
    else:
        link = http.client.HTTPConnection(parts.netloc, timeout=60)
    link.request(
        "POST", f"{parts.path}/login", json.dumps(credentials), {"Content-Type": "application/json", **headers}
    )
    status = link.getresponse().status
    link.close()
    assert status in (200, 403, 422), (url, status)
    return status == 200


def main():
    task = json.load(sys.stdin)
    logins = task["logins"].items()
    admitted = {"client": [name for name, each in logins if trio.run(is_admitted_as_client, task["client"], each)]}
    for way, (url, headers) in task["consoles"].items():
        admitted[way] = [name for name, each in logins if is_admitted_to_console(url, headers, each)]
    json.dump(admitted, sys.stdout)


if __name__ == "__main__":
    main()
