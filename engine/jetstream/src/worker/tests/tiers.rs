//! Tiered streams on real files, with the test as the control plane and the object store.

use std::collections::BTreeMap;

use natsfleet_streams::api::TierView;
use natsfleet_streams::store::{object_checksum, ChunkPlace};

use super::*;
use crate::interface::{ObjectAction, ObjectRequest};
use crate::storage::offline::OfflineStore;

const TIERED: &str =
    r#"{"name":"S","subjects":["a"],"metadata":{"natsfleet.tier":"cold","natsfleet.tier.keep_local":"0"}}"#;
const POLL_ID: u64 = 70;
const PAYLOAD: &[u8] = b"a payload that the objects must not show";

struct TieredCluster {
    cluster: Cluster,
    placement: Placement,
    bucket: BTreeMap<String, Vec<u8>>,
}

impl TieredCluster {
    /// Each node has a key of its own.
    fn new(count: u32) -> Self {
        let (cluster, placement) = Cluster::with(count, TIERED);
        let mut tiered = Self { cluster, placement, bucket: BTreeMap::new() };
        for node in 1..=count {
            let key = DataKey { id: 1, cipher: "aes-256-gcm".into(), secret: [node as u8; 32] };
            let first = DataKey { id: 2, cipher: "aes".into(), secret: [9; 32] };
            tiered.cluster.member(node).keys = Keys::from_parts(vec![first, key]).unwrap();
            tiered.restart(node);
        }
        tiered
    }

    fn restart(&mut self, node: u32) {
        self.cluster.restart(node, &self.placement, TIERED);
        let worker = self.cluster.worker(node);
        worker.submit(Operation::SetFormat { version: 13 }, 0);
        let full_accounts = Vec::new();
        let settings = Operation::SetTiers {
            owner: 1,
            full_accounts,
            object_bytes: 40_000,
            upload_delay_ns: 0,
            delete_delay_ns: 0,
        };
        worker.submit(settings, 0);
        worker.submit(Operation::AwaitObjectRequests {}, POLL_ID);
    }

    fn perform(&mut self, node: u32, request: ObjectRequest) {
        let ObjectRequest { id, name, offset, length, .. } = request;
        let mut data = Vec::new();
        match request.action {
            ObjectAction::Put => assert!(self.bucket.insert(name, request.data).is_none()),
            ObjectAction::Get => data = self.bucket[&name][offset as usize..][..length as usize].to_vec(),
            ObjectAction::Delete => drop(self.bucket.remove(&name)),
            ObjectAction::Forget | ObjectAction::ForgetStream => return,
        }
        let finish = Operation::FinishObjectRequest { id, data, error: String::new(), is_missing: false };
        self.cluster.worker(node).submit(finish, 0);
    }

    fn take_reply(&mut self, node: u32, id: u64) -> Option<Reply> {
        let events = &mut self.cluster.member(node).events;
        let is_reply = |event: &StreamEvent| matches!(event, StreamEvent::RequestCompleted { request_id, .. } if *request_id == id);
        match events.remove(events.iter().position(is_reply)?) {
            StreamEvent::RequestCompleted { reply, .. } => Some(reply),
            _ => None,
        }
    }

    fn wait_for(&mut self, description: &str, mut condition: impl FnMut(&mut Self) -> bool) {
        let mut steps = 0..STEPS_MAX;
        while !condition(self) {
            assert!(steps.next().is_some(), "timed out waiting for {description}: {:?}", self.views());
            self.cluster.step();
            for node in 1..=self.cluster.members.len() as u32 {
                let reply = self.take_reply(node, POLL_ID);
                let Some(Reply::Operation(OperationReply::AwaitObjectRequests(requests))) = reply else { continue };
                self.cluster.worker(node).submit(Operation::AwaitObjectRequests {}, POLL_ID);
                for request in requests {
                    self.perform(node, request);
                }
            }
            // The speed of the threads that encode and decode must not decide whether a request times out.
            let workers = self.cluster.members.iter().filter_map(|member| member.worker.as_ref());
            while workers.clone().any(|worker| worker.dirs.has_tasks()) {
                std::thread::yield_now();
            }
        }
    }

    fn views(&self) -> Vec<TierView> {
        let workers = self.cluster.members.iter().filter_map(|member| member.worker.as_ref());
        workers.filter_map(|worker| worker.replicas.get(GROUP)?.stream().tier_view()).collect()
    }

    fn count_blocks(&self, node: u32) -> usize {
        let entries = fs::read_dir(self.cluster.store_dir(node).join(format!("streams/{GROUP}")));
        entries
            .into_iter()
            .flatten()
            .filter(|entry| entry.as_ref().unwrap().path().extension() == Some("blk".as_ref()))
            .count()
    }

    /// Publishes messages, and waits until no node has a block.
    fn fill(&mut self, count: usize) {
        self.cluster.publish(count, PAYLOAD);
        let nodes = self.cluster.members.len() as u32;
        self.wait_for("freed blocks", |tiered| {
            tiered.views().iter().all(|view| view.tiered_bytes > 0 && view.local_bytes == 0)
                && (1..=nodes).all(|node| tiered.count_blocks(node) == 0)
        });
        self.cluster.sent.clear();
    }
}

#[test]
fn any_node_reads_the_encrypted_objects_of_another() {
    let mut tiered = TieredCluster::new(3);
    tiered.fill(2000);
    assert!(tiered.bucket.len() > 2);
    assert!(tiered.bucket.values().all(|object| !object.windows(PAYLOAD.len()).any(|window| window == PAYLOAD)));
    let leader = tiered.cluster.leader(GROUP);
    let follower = leader % 3 + 1;
    tiered.restart(follower);
    tiered.wait_for("the follower", |tiered| tiered.cluster.worker(follower).raft.is_readable(GROUP));
    tiered.cluster.client_send(follower, InboundKind::DirectGet, "$JS.API.DIRECT.GET.S", br#"{"seq":1,"batch":1500}"#);
    tiered.wait_for("the batch", |tiered| tiered.cluster.sent.len() > 1500);
    assert!(tiered.cluster.sent[..1500].iter().all(|sent| sent.payload.as_bytes() == PAYLOAD));

    let query = serde_json::from_str(r#"{"message":{"seq":7}}"#).unwrap();
    tiered.cluster.worker(leader).execute(Request::Query { group: GROUP, query, id: 71 });
    tiered.wait_for("the message", |tiered| tiered.take_reply(leader, 71).is_some());
    let archive =
        Operation::Archive { group: GROUP, first: 1, last: 2000, bytes: 8 << 20, capture: None, passed_seq: 0 };
    tiered.cluster.worker(leader).submit(archive, 72);
    tiered.wait_for("the archive", |tiered| match tiered.take_reply(leader, 72) {
        Some(Reply::Operation(OperationReply::Archive(chunk))) => {
            chunk.data.windows(PAYLOAD.len()).filter(|window| *window == PAYLOAD).count() == 2000
        }
        _ => false,
    });
    assert!(tiered.cluster.warnings().is_empty(), "{:?}", tiered.cluster.warnings());
}

#[test]
fn turning_tiering_off_brings_the_messages_back_and_empties_the_tier() {
    let mut tiered = TieredCluster::new(1);
    tiered.fill(1000);
    let applied = tiered.cluster.worker(1).replicas.get(GROUP).unwrap().stream().applied();
    tiered.cluster.worker(1).submit_command(r#"{"delete_message":{"seq":5}}"#, 0);
    tiered.wait_for("the secure delete", |tiered| {
        let worker = tiered.cluster.worker(1);
        worker.checkpoints.is_erased(&worker.replicas, GROUP, applied + 1)
    });
    tiered.cluster.worker(1).submit_command(&format!(r#"{{"update":{{"config":{CONFIG}}}}}"#), 0);
    tiered.wait_for("the recall", |tiered| tiered.views()[0].recalled == 1);
    tiered.cluster.worker(1).submit(Operation::DetachTier { group: GROUP, recalled: 1 }, 0);
    tiered.wait_for("the deletions", |tiered| tiered.views().is_empty());
    assert!(tiered.bucket.is_empty());
    tiered.restart(1);
    tiered.cluster.leader(GROUP);
    let stream = tiered.cluster.worker(1).replicas.get_mut(GROUP).unwrap().stream_mut();
    let readable =
        (1..=1000).filter(|&seq| stream.message(seq).unwrap().is_some_and(|message| message.payload == PAYLOAD));
    assert_eq!(readable.count(), 999);
}

#[test]
fn store_of_a_stopped_node_yields_the_tiered_messages_even_without_an_outline() {
    let mut tiered = TieredCluster::new(1);
    tiered.fill(1000);
    tiered.cluster.kill(1);
    let directory = tiered.cluster.store_dir(1).join(format!("streams/{GROUP}"));
    for is_damaged in [false, true] {
        let paths = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path());
        for path in paths.filter(|path| is_damaged && path.extension() == Some("out".as_ref())) {
            fs::remove_file(path).unwrap();
        }
        let keys = tiered.cluster.member(1).keys.clone();
        let mut store = OfflineStore::open(&tiered.cluster.store_dir(1), 1, keys).unwrap();
        store.open_stream(directory.clone(), Some(GROUP)).unwrap();
        for object in store.objects().unwrap() {
            assert_eq!(object_checksum(&tiered.bucket[&object.name]), object.checksum);
        }
        let mut archive = Vec::new();
        let mut next_seq = 1;
        while next_seq != 0 {
            let (next, data) = store.archive(next_seq, 30_000).unwrap();
            archive.extend(data);
            next_seq = next;
            let Some(ChunkPlace { object, bytes, .. }) = store.wanted_chunk().map(|fetch| &fetch.place) else {
                continue;
            };
            let stored = tiered.bucket[&object.name()][bytes.start as usize..bytes.end as usize].to_vec();
            assert!(store.supply_chunk(stored[1..].to_vec()).is_err());
            store.supply_chunk(stored).unwrap();
        }
        assert_eq!(archive.windows(PAYLOAD.len()).filter(|window| *window == PAYLOAD).count(), 1000);
        let findings = store.take_findings();
        assert_eq!(findings.iter().any(|finding| finding.contains(".out is missing")), is_damaged, "{findings:?}");
    }
}

#[test]
fn replica_that_has_fallen_behind_gets_outlines_in_its_snapshot() {
    let mut tiered = TieredCluster::new(3);
    let behind = tiered.cluster.leader(GROUP) % 3 + 1;
    tiered.cluster.kill(behind);
    tiered.fill(1000);
    let leader = tiered.cluster.leader(GROUP);
    tiered.wait_for("log compaction", |tiered| {
        tiered.cluster.checkpoint(leader);
        tiered.cluster.worker(leader).raft.status(GROUP, 0).unwrap().compacted > 5
    });
    tiered.restart(behind);
    tiered.wait_for("the snapshot", |tiered| tiered.cluster.messages(behind) == 1000);
    assert_eq!(tiered.count_blocks(behind), 0);
    tiered.cluster.client_send(behind, InboundKind::DirectGet, "$JS.API.DIRECT.GET.S", br#"{"seq":500}"#);
    tiered.wait_for("the message", |tiered| !tiered.cluster.sent.is_empty());
    assert_eq!(tiered.cluster.sent[0].payload.as_bytes(), PAYLOAD);
}
