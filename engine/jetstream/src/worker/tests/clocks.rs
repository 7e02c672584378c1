//! Clocks that are wrong, are stepped or stop with their machine.

use std::sync::atomic::Ordering;

use natsfleet_core::role_link::stream_input::{Record, KIND_BITS};
use natsfleet_driver::StreamExchange;
use natsfleet_streams::api::NotificationKind;
use natsfleet_streams::stream::InboundKind;

use super::{Cluster, GROUP, META};
use crate::clock::{EARLIEST_NS, POSTPONEMENT_NS};
use crate::interface::{Operation, Placement, StreamEvent};

const SECOND: i64 = 1_000_000_000;
const DAY: i64 = 86_400 * SECOND;
const YEAR: i64 = 365 * DAY;
/// Its `max_age` is a day, and its duplicate window two minutes.
const CONFIG: &str = r#"{"name":"S","subjects":["a"],"max_age":86400000000000,"duplicate_window":120000000000,
    "allow_msg_ttl":true,"allow_atomic":true}"#;

impl Cluster {
    fn settled(count: u32) -> (Self, Placement) {
        let (mut cluster, placement) = Self::with(count, CONFIG);
        cluster.leader(GROUP);
        cluster.run_for(700);
        (cluster, placement)
    }

    fn set_clock(&mut self, node: u32, ahead_ns: i64) {
        self.member(node).clock_faults.stepped_ns.store(ahead_ns, Ordering::Relaxed);
    }

    fn true_time_ns(&self) -> i64 {
        self.wall_ns.load(Ordering::Relaxed) as i64
    }

    fn restart_with_clock(&mut self, node: u32, ahead_ns: i64, placement: &Placement) {
        self.set_clock(node, ahead_ns);
        self.restart(node, placement, CONFIG);
    }

    /// Cuts the power of a single node for so long.
    fn reboot(&mut self, downtime_ns: i64, ahead_ns: i64, placement: &Placement) {
        self.kill(1);
        self.wall_ns.fetch_add(downtime_ns as u64, Ordering::Relaxed);
        self.member(1).clock_faults.reboots.fetch_add(1, Ordering::Relaxed);
        self.restart_with_clock(1, ahead_ns, placement);
        self.leader(GROUP);
        self.run_for(300);
    }

    /// Lets a long time pass on a single node, and runs what has become due.
    fn skip(&mut self, duration_ns: i64) {
        self.step();
        self.wall_ns.fetch_add(duration_ns as u64, Ordering::Relaxed);
        self.run_for(300);
    }

    /// Returns how far the last timestamp of a node's stream is ahead, in whole seconds.
    fn stamp_error_s(&mut self, node: u32) -> i64 {
        let last_ns = self.worker(node).replicas.get(GROUP).unwrap().stream().store().totals().last_time_ns;
        (last_ns - self.true_time_ns() + SECOND / 2).div_euclid(SECOND)
    }

    fn clock_problem(&mut self, node: u32) -> String {
        self.worker(node).node_clock.problem()
    }

    /// Publishes one message with these header lines, and returns the response.
    fn publish_with(&mut self, lines: &str) -> String {
        let (node, headers, mut bytes) = (self.leader(GROUP), format!("NATS/1.0\r\n{lines}\r\n\r\n"), Vec::new());
        let tag = GROUP << KIND_BITS | InboundKind::Publish as u32;
        Record { tag, subject: b"a", reply: b"client", headers: headers.as_bytes(), payload: b"" }.push(&mut bytes);
        self.member(node).exchange.push_incoming(bytes, 1);
        self.sent.clear();
        self.wait_for("the response", |cluster| !cluster.sent.is_empty());
        self.sent.remove(0).payload
    }

    fn count_notifications(&mut self, kind: NotificationKind) -> usize {
        let is_wanted = |event: &&StreamEvent| matches!(event, StreamEvent::StreamNotified { notification, .. } if notification.kind == kind);
        self.member(1).events.iter().filter(is_wanted).count()
    }
}

#[test]
fn leader_with_a_wrong_clock_uses_the_time_of_the_majority() {
    for ahead_ns in [YEAR, -YEAR] {
        let (mut cluster, _) = Cluster::settled(3);
        cluster.publish_with("Nats-Msg-Id: 1\r\nNats-TTL: 60");
        let leader = cluster.leader(GROUP);
        cluster.set_clock(leader, ahead_ns);
        assert!(cluster.publish_with("Nats-Msg-Id: 1").contains("duplicate"));
        cluster.publish(1, b"");
        assert_eq!(cluster.stamp_error_s(leader), 0);
        cluster.run_for(700);
        for node in 1..=3 {
            assert_eq!(cluster.clock_problem(node).contains("the time of the cluster"), node == leader);
        }
        cluster.kill(leader);
        cluster.publish(1, b"");
        let next = cluster.leader(GROUP);
        assert_eq!(cluster.messages(next), 3);
    }
}

#[test]
fn peers_vouch_for_the_clock_of_an_unreplicated_stream() {
    let mut cluster = Cluster::new(3);
    let voters: Vec<_> = (1..=3).map(|node| cluster.worker(node).peer_id()).collect();
    for node in 1..=3 {
        cluster.worker(node).raft.create(META, &voters, 0);
    }
    let placement = Placement { initial_voters: vec![voters[0]], nodes: vec![1], ..Placement::default() };
    cluster.open(1, &placement, CONFIG);
    cluster.publish(3, b"");
    cluster.member(1).is_partitioned = true;
    cluster.restart_with_clock(1, YEAR, &placement);
    cluster.run_for(2000);
    assert_eq!(cluster.messages(1), 3);
    cluster.member(1).is_partitioned = false;
    cluster.wait_for("the verdict", |cluster| cluster.clock_problem(1).contains("ahead of"));
    cluster.publish(1, b"");
    assert_eq!((cluster.messages(1), cluster.stamp_error_s(1)), (4, 0));
}

#[test]
fn step_forward_on_a_single_node_postpones_expiry() {
    let (mut cluster, _) = Cluster::settled(1);
    cluster.publish(2, b"");
    cluster.skip(POSTPONEMENT_NS);
    cluster.set_clock(1, YEAR);
    cluster.publish(1, b"");
    assert!(cluster.clock_problem(1).contains("stepped 31536000 s forward"));
    cluster.skip(POSTPONEMENT_NS - SECOND);
    assert_eq!(cluster.messages(1), 3);
    cluster.skip(SECOND);
    // The last message has the new time.
    assert_eq!((cluster.messages(1), cluster.clock_problem(1)), (1, String::new()));
}

#[test]
fn step_that_is_undone_removes_nothing_and_leaves_no_offset() {
    for ahead_ns in [YEAR, -YEAR] {
        let (mut cluster, _) = Cluster::settled(1);
        cluster.publish_with("Nats-Msg-Id: 1");
        cluster.publish_with("Nats-Batch-Id: b\r\nNats-Batch-Sequence: 1");
        cluster.set_clock(1, ahead_ns);
        assert!(cluster.publish_with("Nats-Msg-Id: 1").contains("duplicate"));
        let response = cluster.publish_with("Nats-Batch-Id: b\r\nNats-Batch-Sequence: 2\r\nNats-Batch-Commit: 1");
        assert!(response.contains("\"seq\":3"), "{response}");
        cluster.set_clock(1, 0);
        assert!(cluster.publish_with("Nats-Msg-Id: 1").contains("duplicate"));
        cluster.publish(1, b"");
        assert_eq!((cluster.messages(1), cluster.stamp_error_s(1), cluster.clock_problem(1)), (4, 0, String::new()));
        cluster.skip(DAY);
        assert_eq!(cluster.messages(1), if ahead_ns > 0 { 2 } else { 0 });
    }
}

#[test]
fn suspended_machine_expires_messages_at_once() {
    let (mut cluster, _) = Cluster::settled(1);
    cluster.publish(2, b"");
    cluster.member(1).clock_faults.suspended_ns.store(DAY, Ordering::Relaxed);
    cluster.run_for(5);
    assert_eq!((cluster.messages(1), cluster.clock_problem(1)), (0, String::new()));
}

#[test]
fn start_with_a_clock_that_is_behind_expires_no_earlier_message() {
    for is_unset in [true, false] {
        let (mut cluster, placement) = Cluster::settled(1);
        cluster.publish(2, b"");
        let wrong_ns = if is_unset { 30 * SECOND } else { EARLIEST_NS + DAY };
        cluster.restart_with_clock(1, wrong_ns - cluster.true_time_ns(), &placement);
        cluster.publish(1, b"");
        assert!(cluster.clock_problem(1).contains(" before "));
        cluster.set_clock(1, 0);
        cluster.skip(POSTPONEMENT_NS);
        cluster.publish(1, b"");
        assert_eq!((cluster.messages(1), cluster.stamp_error_s(1)), (4, 0), "{is_unset}");
    }
}

#[test]
fn reboot_with_a_wrong_clock_that_is_corrected_removes_nothing() {
    for ahead_ns in [YEAR, -YEAR] {
        let (mut cluster, placement) = Cluster::settled(1);
        cluster.publish(1, b"");
        cluster.publish_with("Nats-TTL: 10h");
        cluster.reboot(3600 * SECOND, ahead_ns, &placement);
        cluster.worker(1).submit(Operation::SetFormat { version: 13 }, 0);
        cluster.publish_with("Nats-TTL: 30m");
        cluster.skip(POSTPONEMENT_NS - 5 * SECOND);
        assert!(cluster.clock_problem(1).contains("the last time that the node knew"));
        cluster.set_clock(1, 0);
        cluster.skip(POSTPONEMENT_NS);
        assert_eq!((cluster.messages(1), cluster.clock_problem(1)), (3, String::new()), "{ahead_ns}");
    }
}

#[test]
fn downtime_counts_at_once_if_it_is_short_or_confirmed() {
    for (downtime_ns, is_synchronized, left) in [(600 * SECOND, false, 0), (DAY, true, 0), (DAY, false, 1)] {
        let (mut cluster, placement) = Cluster::settled(1);
        cluster.skip(POSTPONEMENT_NS);
        cluster.publish_with("Nats-TTL: 60");
        cluster.member(1).clock_faults.is_synchronized.store(is_synchronized, Ordering::Relaxed);
        cluster.reboot(downtime_ns, 0, &placement);
        assert_eq!(cluster.messages(1), left, "{downtime_ns} {is_synchronized}");
        cluster.skip(POSTPONEMENT_NS);
        assert_eq!(cluster.messages(1), 0);
    }
}

/// The machine has no battery, and its clock continues from the last shutdown.
#[test]
fn messages_from_a_clock_that_was_behind_age_from_its_correction() {
    const HOUR: i64 = 3600 * SECOND;
    for restarts_in_doubt in [false, true] {
        let (mut cluster, placement) = Cluster::settled(1);
        cluster.worker(1).submit(Operation::SetFormat { version: 13 }, 0);
        cluster.publish(1, b"old");
        cluster.skip(POSTPONEMENT_NS);
        cluster.reboot(30 * DAY, -30 * DAY, &placement);
        cluster.worker(1).submit(Operation::SetFormat { version: 13 }, 0);
        cluster.publish(1, b"new");
        cluster.publish_with("Nats-TTL: 1h");
        cluster.set_clock(1, 0);
        cluster.run_for(5);
        if restarts_in_doubt {
            cluster.restart_with_clock(1, 0, &placement);
            cluster.leader(GROUP);
        }
        cluster.skip(POSTPONEMENT_NS);
        assert_eq!(cluster.messages(1), 2);
        cluster.checkpoint(1);
        cluster.restart_with_clock(1, 0, &placement);
        cluster.leader(GROUP);
        for (duration_ns, left) in [(HOUR / 2, 2), (HOUR / 2, 1), (22 * HOUR, 1), (HOUR, 0)] {
            cluster.skip(duration_ns);
            assert_eq!(cluster.messages(1), left);
        }
    }
}

#[test]
fn running_peers_confirm_a_long_downtime() {
    let (mut cluster, placement) = Cluster::settled(3);
    cluster.kill(3);
    cluster.wall_ns.fetch_add(DAY as u64, Ordering::Relaxed);
    cluster.member(3).clock_faults.reboots.fetch_add(1, Ordering::Relaxed);
    cluster.restart(3, &placement, CONFIG);
    cluster.step();
    assert!(cluster.clock_problem(3).contains("the last time that the node knew"));
    cluster.wait_for("the confirmation", |cluster| cluster.clock_problem(3).is_empty());
}

#[test]
fn unsure_site_uses_the_time_of_its_hub() {
    // How far the site's clock and the hub's are ahead, and how many messages are left at once and in the end.
    let cases = [(0, 0, 1, 1), (YEAR, 0, 1, 1), (-YEAR, 0, 2, 1), (0, YEAR, 2, 1), (0, -YEAR, 2, 1)];
    for (ahead_ns, hub_ahead_ns, at_once, at_last) in cases {
        let (mut cluster, placement) = Cluster::settled(1);
        cluster.publish(1, b"");
        cluster.publish_with("Nats-TTL: 1h");
        cluster.skip(POSTPONEMENT_NS);
        cluster.reboot(DAY / 2, ahead_ns, &placement);
        let time_ns = cluster.true_time_ns() + hub_ahead_ns;
        cluster.worker(1).submit(Operation::HearHub { time_ns }, 0);
        cluster.run_for(300);
        assert_eq!(cluster.messages(1), at_once, "{ahead_ns} {hub_ahead_ns}");
        cluster.skip(POSTPONEMENT_NS);
        assert_eq!(cluster.messages(1), at_last, "{ahead_ns} {hub_ahead_ns}");
        cluster.publish(1, b"");
        assert_eq!((cluster.stamp_error_s(1), cluster.clock_problem(1).contains("hub")), (0, ahead_ns != 0));
    }
}

#[test]
fn waits_take_their_time_whatever_the_clock_does() {
    let consumers = [
        r#"{"create_consumer":{"name":"c","config":{"ack_policy":"explicit","ack_wait":1000000000}}}"#,
        r#"{"create_consumer":{"name":"idle","config":{"ack_policy":"explicit","inactive_threshold":1000000000}}}"#,
    ];
    for ahead_ns in [3 * SECOND, -3 * SECOND, 90 * SECOND, -90 * SECOND] {
        let (mut cluster, _) = Cluster::settled(1);
        cluster.publish(1, b"job");
        consumers.into_iter().zip(7..).for_each(|(consumer, id)| cluster.worker(1).submit_command(consumer, id));
        cluster.run_for(5);
        cluster.client_send(
            1,
            InboundKind::Pull,
            "c",
            br#"{"batch":9,"expires":1500000000,"idle_heartbeat":700000000}"#,
        );
        cluster.run_for(5);
        assert_eq!(cluster.take_deliveries(), 1);
        cluster.set_clock(1, ahead_ns);
        let mut run_for = |milliseconds| {
            cluster.run_for(milliseconds);
            let statuses =
                cluster.sent.drain(..).map(|sent| sent.headers.get(9..12).unwrap_or(&sent.payload).to_owned());
            // An interest probe has neither a status nor a payload.
            let statuses = statuses.filter(|status| !status.is_empty());
            (statuses.collect::<Vec<_>>().join(" "), cluster.count_notifications(NotificationKind::Inactive))
        };
        let seen = [600, 300, 200, 300, 200].map(&mut run_for);
        let expected = [("", 0), ("100", 0), ("job", 1), ("", 1), ("408", 1)];
        assert_eq!(seen, expected.map(|(statuses, inactive)| (statuses.to_owned(), inactive)), "{ahead_ns}");
    }
}

#[test]
fn pause_ends_by_the_wall_clock() {
    let (mut cluster, _) = Cluster::settled(1);
    cluster.publish(1, b"job");
    // That is an hour after `START_NS`.
    let config = r#"{"ack_policy":"explicit","pause_until":"2027-01-15T09:00:00Z"}"#;
    cluster.worker(1).submit_command(&format!(r#"{{"create_consumer":{{"name":"c","config":{config}}}}}"#), 7);
    cluster.run_for(5);
    cluster.client_send(1, InboundKind::Pull, "c", b"1");
    for (ahead_ns, deliveries) in [(3500 * SECOND, 0), (3600 * SECOND, 1)] {
        cluster.set_clock(1, ahead_ns);
        cluster.run_for(5);
        assert_eq!(cluster.take_deliveries(), deliveries);
    }
}

#[test]
fn ack_wait_that_began_after_a_step_continues_after_a_restart() {
    for has_checkpoint in [false, true] {
        let (mut cluster, placement) = Cluster::settled(1);
        cluster.set_clock(1, 3600 * SECOND);
        cluster.publish(1, b"job");
        let consumer = r#"{"create_consumer":{"name":"c","config":{"ack_policy":"explicit","ack_wait":60000000000}}}"#;
        cluster.worker(1).submit_command(consumer, 7);
        cluster.run_for(5);
        cluster.client_send(1, InboundKind::Pull, "c", b"1");
        cluster.skip(30 * SECOND);
        assert_eq!(cluster.take_deliveries(), 1);
        if has_checkpoint {
            cluster.checkpoint(1);
        }
        cluster.restart_with_clock(1, 3600 * SECOND, &placement);
        cluster.leader(GROUP);
        cluster.client_send(1, InboundKind::Pull, "c", b"1");
        cluster.skip(20 * SECOND);
        assert_eq!(cluster.take_deliveries(), 0);
        cluster.skip(41 * SECOND);
        assert_eq!(cluster.take_deliveries(), 1);
    }
}
