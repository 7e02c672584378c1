//! The publish rules that differ between entry formats.

use super::*;

impl Harness {
    /// Publishes to `a.1`. `headers` are separated by `|`.
    pub(super) fn publish_in_format(&mut self, format: Format, reply: &str, headers: &str) {
        let (block, mut run) = (format!("NATS/1.0\r\n{}\r\n\r\n", headers.replace('|', "\r\n")), Vec::new());
        let (reply, headers) = (reply.as_bytes(), block.as_bytes());
        InboundMessage { subject: b"a.1", reply, headers, ..InboundMessage::default() }.write(&mut run);
        let mut entry = EntryBuilder::new(self.now_ns).with_format(format);
        entry.push_publishes(&run);
        self.commit(entry);
    }
}

/// Returns the last sequence in formats 1 and 2, five seconds after the publishes.
fn last_seqs(config: Value, publishes: &[(&str, &str)]) -> [u64; 2] {
    [Format::V1, Format::V2].map(|format| {
        let mut harness = Harness::new(config.clone());
        for (reply, headers) in publishes {
            harness.publish_in_format(format, reply, headers);
            harness.reopen_from_checkpoint();
        }
        harness.commit(EntryBuilder::new(6 * SECOND).with_format(format));
        harness.stream.contents.store().totals().last_seq
    })
}

#[test]
fn header_values_are_read_by_format() {
    for (header, want) in [
        ("Nats-Expected-Last-Sequence: x", [1, 0]),
        ("Nats-TTL: 0", [1, 0]),
        ("Nats-TTL: NEVER", [0, 1]),
        ("Nats-Incr: ", [0, 1]),
        ("Nats-Schedule-Target: a.2", [0, 1]),
    ] {
        assert_eq!(last_seqs(json!({"allow_msg_ttl": true}), &[("", header)]), want, "{header}");
    }
}

#[test]
fn strict_fast_batch_ends_at_a_rejection_from_format_2() {
    let publishes = [("in.b.9.fail.1.0.$FI", "Nats-Expected-Last-Sequence: 9"), ("in.b.9.fail.2.1.$FI", "A: b")];
    assert_eq!(last_seqs(json!({"allow_batched": true}), &publishes), [1, 0]);
}

#[test]
fn atomic_batch_cannot_restart_from_format_2() {
    let first = ("", "Nats-Batch-Id: b|Nats-Batch-Sequence: 1");
    let last = ("", "Nats-Batch-Id: b|Nats-Batch-Sequence: 2|Nats-Batch-Commit: 1");
    assert_eq!(last_seqs(json!({"allow_atomic": true}), &[first, first, last]), [2, 0]);
}

#[test]
fn expired_purge_entry_leaves_no_marker_from_format_2() {
    let config = json!({"allow_msg_ttl": true, "subject_delete_marker_ttl": SECOND});
    assert_eq!(last_seqs(config.clone(), &[("", "KV-Operation: PURGE|Nats-TTL: 1")]), [2, 1]);
    assert_eq!(last_seqs(config, &[("", "KV-Operation: DEL|Nats-TTL: 1")]), [2, 2]);
}
