//! Checkpoints with page files.

use super::*;
use crate::worker::jobs::UPKEEP_NS;

const CONFIG: &str = r#"{"name":"S","subjects":["a.*"]}"#;
const SUBJECTS: usize = 20;

/// Returns a single node with two checkpoints of several subjects.
fn checkpointed(keys: Keys) -> (Cluster, Placement) {
    let (mut cluster, placement) = Cluster::with(1, CONFIG);
    cluster.member(1).keys = keys;
    cluster.restart(1, &placement, CONFIG);
    let node = cluster.leader(GROUP);
    (0..SUBJECTS).for_each(|number| cluster.client_send(node, InboundKind::Publish, &format!("a.{number}"), b""));
    cluster.wait_for("the responses", |cluster| cluster.sent.len() == SUBJECTS);
    (0..2).for_each(|_| cluster.checkpoint(1));
    (cluster, placement)
}

fn page_files(cluster: &Cluster) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.store_dir(1).join(format!("streams/{GROUP}"))).unwrap();
    entries.map(|entry| entry.unwrap().path()).filter(|path| path.extension() == Some("pages".as_ref())).collect()
}

fn run_file_checks(cluster: &mut Cluster) {
    cluster.wall_ns.fetch_add(UPKEEP_NS, Ordering::Relaxed);
    cluster.step();
}

fn keys(ids: &[u64]) -> Keys {
    let key = |&id: &u64| DataKey { id, cipher: "chacha20-poly1305".into(), secret: [id as u8; 32] };
    Keys::from_parts(ids.iter().map(key).collect()).unwrap()
}

fn damage_found(cluster: &mut Cluster) -> Vec<String> {
    (0..3).for_each(|_| run_file_checks(cluster));
    let found = cluster.incidents(1).filter(|incident| incident.kind == IncidentKind::DamageFound);
    found.map(|incident| incident.reason.clone()).collect()
}

fn check_restart(cluster: &mut Cluster, placement: &Placement) {
    cluster.restart(1, placement, CONFIG);
    assert_eq!((cluster.messages(1), page_files(cluster).len()), (SUBJECTS as u64, 2));
    assert!(damage_found(cluster).is_empty() && cluster.warnings().is_empty(), "{:?}", cluster.warnings());
}

#[test]
fn damaged_page_files_of_a_running_stream_are_written_again() {
    for (problem, key_ids) in [("missing", &[][..]), ("corrupt", &[]), ("corrupt", &[1])] {
        let (mut cluster, placement) = checkpointed(keys(key_ids));
        assert!(damage_found(&mut cluster).is_empty());
        for path in page_files(&cluster) {
            let mut bytes = fs::read(&path).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            fs::remove_file(&path).unwrap();
            if problem == "corrupt" {
                fs::write(&path, bytes).unwrap();
            }
        }
        let found = damage_found(&mut cluster);
        assert!(found.len() == 1 && found[0].matches(&format!(".pages is {problem}")).count() == 2, "{found:?}");
        check_restart(&mut cluster, &placement);
    }
}

#[test]
fn page_files_are_encrypted_again_with_a_new_key() {
    let (mut cluster, placement) = checkpointed(keys(&[1]));
    cluster.member(1).keys = keys(&[1, 2]);
    cluster.restart(1, &placement, CONFIG);
    let is_done = |event: &StreamEvent| matches!(event, StreamEvent::IncidentReported { incident, .. } if incident.kind == IncidentKind::Reencrypted);
    cluster.wait_for("the rewrite", |cluster| cluster.member(1).events.iter().any(is_done));
    assert!(damage_found(&mut cluster).is_empty());
    cluster.member(1).keys = keys(&[2]);
    check_restart(&mut cluster, &placement);
}
