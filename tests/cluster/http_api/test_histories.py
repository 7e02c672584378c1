"""An event's ID resumes only the history that it is from, and a publish succeeds only where a stream confirms it."""

import shutil

from tests.kit.eventually import eventually_blocking
from tests.kit.http_api import LISTENER, ApiClient, only_messages, problem_type
from tests.kit.ports import free_ports

LOGIN = "authorization { user: app, password: app }\n"


def read_last_id(api, path):
    with api.events(f"{path}&wait=0.01") as events:
        return [event.id for event in events if event.id][-1]


def resume(api, path, event_id):
    """Return the sequences that follow an ID, or the problem."""
    response = api.get(f"{path}&wait=0.01", headers={"Last-Event-ID": event_id})
    if not response.is_success:
        return problem_type(response)
    with api.events(f"{path}&wait=0.01", headers={"Last-Event-ID": event_id}) as events:
        return [event.seq for event in only_messages(events)]


def put(api, bucket, keys):
    for key in keys:
        assert api.put(f"kv/{bucket}/{key}").status_code == 200


def test_id_of_a_deleted_bucket_is_refused_and_a_sequence_is_not(api):
    path = "kv/again?watch=true"
    api.create_bucket("again", max_msgs_per_subject=1)
    put(api, "again", "ab")
    ids = read_last_id(api, path), read_last_id(api, f"{path}&start=new")
    assert [resume(api, path, each) for each in ids] == [[], []]
    put(api, "again", "bc")
    assert [resume(api, path, each) for each in ids] == [[3, 4], [3, 4]]
    api.jetstream("STREAM.DELETE.KV_again")
    api.create_bucket("again")
    put(api, "again", "xyz")
    assert [resume(api, path, each) for each in ids] == ["409 conflict"] * 2
    assert resume(api, path, "2") == [3]
    assert resume(api, path, f"{ids[0]}-") == "400 invalid"


def test_id_from_a_lost_tail_is_refused(fleet):
    config = LISTENER + LOGIN + fleet.jetstream("n1")
    path = "kv/b?watch=true"
    store = fleet.folder / "n1"
    fleet.start("n1", config)
    with ApiClient(fleet["n1"]) as api:
        api.create_bucket("b", max_msgs_per_subject=1)
        put(api, "b", "a")
        kept = read_last_id(api, path)
    fleet.servers.pop("n1").stop()
    shutil.copytree(store, fleet.folder / "older")
    fleet.start("n1", config)
    with ApiClient(fleet["n1"]) as api:
        put(api, "b", "bc")
        lost = read_last_id(api, path), read_last_id(api, f"{path}&start=new")
    fleet.servers.pop("n1").stop()
    shutil.rmtree(store)
    (fleet.folder / "older").rename(store)
    fleet.start("n1", config)
    with ApiClient(fleet["n1"]) as api:
        # The bucket ends before the ID, then has another message there, and then has replaced that one.
        for key in "xyy":
            put(api, "b", key)
            assert [resume(api, path, each) for each in lost] == ["409 conflict"] * 2
        assert resume(api, path, kept) == [2, 4]


def test_publish_fails_while_the_leafnode_with_the_stream_is_down(fleet):
    (port,) = free_ports(1)
    fleet.start(
        "hub", f"{LISTENER}{LOGIN}{fleet.jetstream('hub', 'domain: hub')}leafnodes {{ listen: 127.0.0.1:{port} }}"
    )
    remote = f'leafnodes {{ remotes: [{{url: "nats://app:app@127.0.0.1:{port}"}}] }}'
    fleet.start("leaf", LISTENER + LOGIN + fleet.jetstream("leaf", "domain: leaf") + remote)
    with ApiClient(fleet["leaf"]) as leaf:
        leaf.create_stream("S")
    with ApiClient(fleet["hub"]) as api:
        eventually_blocking(lambda: api.post("subjects/S.a").status_code == 200)
    fleet.kill("leaf")
    fleet.restart("hub")
    with ApiClient(fleet["hub"]) as api:
        assert problem_type(api.post("subjects/S.a")) == "404 not-found"
