//! Rate limits on a simulated clock, on one router and on several that exchange reports.

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, RateReports, Settings};
use natsfleet_core::monitoring::Event;
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::ConnectOptions;
use natsfleet_core::rates::RateLimit;

const MS: u64 = 1_000_000;
const SECOND: u64 = 1000 * MS;
const REPORTS: &[u8] = b"reports";
/// The slot of the connection that receives a router's reports.
const OBSERVER: u32 = 1;

fn limit(key: &str, messages_per_s: u64, bytes_per_s: u64) -> RateLimit {
    RateLimit { key: key.as_bytes().into(), messages_per_s, bytes_per_s, refuses: false }
}

fn admission(cid: u64, limits: &[RateLimit]) -> Admission {
    let options = ConnectOptions { verbose: false, ..ConnectOptions::default() };
    Admission { cid, options, rate_limits: limits.to_vec(), ..Admission::default() }
}

fn frame(payload_bytes: usize) -> Vec<u8> {
    [format!("PUB a {payload_bytes}\r\n").as_bytes(), &vec![b'x'; payload_bytes], b"\r\n"].concat()
}

/// What a publisher has to send.
#[derive(Clone, Copy)]
enum Load {
    Flood,
    /// This many messages at the start of each period.
    Batches {
        count: u64,
        period_ns: u64,
    },
}

struct Publisher {
    router: usize,
    slot: u32,
    frame: Vec<u8>,
    load: Load,
    started_ns: u64,
    sent: u64,
}

struct Cluster {
    routers: Vec<Engine>,
    publishers: Vec<Publisher>,
    now_ns: u64,
    is_partitioned: bool,
}

impl Cluster {
    fn new(routers: u64) -> Self {
        let start = |router| {
            let mut engine = Engine::new(Settings::default(), router);
            engine.install_account(1, None);
            engine.share_rate_limits(RateReports { account: 1, subject: REPORTS.into(), router });
            let observer = engine.open(Admission { account: 1, ..admission(u64::MAX, &[]) }, 1);
            assert_eq!(observer, OBSERVER);
            engine.feed(observer, b"SUB reports 1\r\n", 0, 1);
            engine
        };
        Self { routers: (0..routers).map(start).collect(), publishers: Vec::new(), now_ns: MS, is_partitioned: false }
    }

    /// Adds a publisher, whose client ID is its index.
    fn add(&mut self, router: usize, limits: &[RateLimit], payload_bytes: usize, load: Load) {
        let slot = self.routers[router].open(admission(self.publishers.len() as u64, limits), self.now_ns);
        let (frame, started_ns) = (frame(payload_bytes), self.now_ns);
        self.publishers.push(Publisher { router, slot, frame, load, started_ns, sent: 0 });
    }

    fn publish(&mut self, index: usize) {
        let publisher = &mut self.publishers[index];
        let due = match publisher.load {
            Load::Flood => u64::MAX,
            Load::Batches { count, period_ns } => count * (1 + (self.now_ns - publisher.started_ns) / period_ns),
        };
        let engine = &mut self.routers[publisher.router];
        while publisher.sent < due && engine.feed(publisher.slot, &publisher.frame, 0, self.now_ns).used > 0 {
            publisher.sent += 1;
        }
    }

    fn take_report(&mut self, router: usize) -> Option<Vec<u8>> {
        let (engine, mut output) = (&mut self.routers[router], Vec::new());
        engine.conn(OBSERVER)?.out().chunks(&[], |part| {
            output.extend_from_slice(part);
            true
        });
        engine.record_written(OBSERVER, output.len());
        let start = output.iter().position(|&byte| byte == b'\n')? + 1;
        Some(output[start..output.len() - 2].to_vec())
    }

    /// Returns how many messages each publisher sends in that time.
    fn run(&mut self, duration_ns: u64) -> Vec<u64> {
        let before: Vec<u64> = self.publishers.iter().map(|publisher| publisher.sent).collect();
        for _ in 0..duration_ns / MS {
            (0..self.publishers.len()).for_each(|index| self.publish(index));
            self.now_ns += MS;
            for router in 0..self.routers.len() {
                self.routers[router].tick(self.now_ns);
                while let Some(slot) = self.routers[router].next_rate_turn(self.now_ns) {
                    let index = self.publishers.iter().position(|each| (each.router, each.slot) == (router, slot));
                    self.publish(index.unwrap());
                }
                let Some(report) = self.take_report(router).filter(|_| !self.is_partitioned) else { continue };
                for other in (0..self.routers.len()).filter(|&other| other != router) {
                    self.routers[other].apply_rate_report(&report, self.now_ns);
                }
            }
        }
        self.publishers.iter().zip(before).map(|(publisher, before)| publisher.sent - before).collect()
    }
}

#[track_caller]
fn assert_near(sent: &[u64], expected: u64, percent: u64) {
    let total: u64 = sent.iter().sum();
    assert!(total.abs_diff(expected) * 100 <= expected * percent, "{total} of {sent:?} is not near {expected}");
}

#[test]
fn rate_holds_on_one_router() {
    for (messages_per_s, bytes_per_s, expected) in
        [(1, 0, 10), (100, 0, 1000), (20_000, 0, 200_000), (0, 50_000, 5000), (1000, 10_000, 1000), (50, 10_000, 500)]
    {
        let mut cluster = Cluster::new(1);
        cluster.add(0, &[limit("a", messages_per_s, bytes_per_s)], 100, Load::Flood);
        assert_near(&cluster.run(10 * SECOND), expected, if expected == 10 { 10 } else { 2 });
    }
}

#[test]
fn rate_holds_on_three_routers_however_the_publishers_are_spread() {
    for routers in [&[0, 1, 2][..], &[0, 0, 0, 0, 0, 0, 1, 2], &[1], &[2, 2, 0]] {
        let mut cluster = Cluster::new(3);
        routers.iter().for_each(|&router| cluster.add(router, &[limit("a", 5000, 0)], 10, Load::Flood));
        assert_near(&cluster.run(10 * SECOND), 50_000, 6);
        for sent in cluster.run(5 * SECOND) {
            assert_near(&[sent], 25_000 / routers.len() as u64, 3);
        }
    }
}

#[test]
fn flood_gets_what_publishers_on_other_routers_leave() {
    for (count, period_ns) in [(1, MS), (200, 200 * MS), (1000, SECOND)] {
        let (mut cluster, limits) = (Cluster::new(3), [limit("a", 0, 500_000)]);
        cluster.add(0, &limits, 100, Load::Flood);
        cluster.add(1, &limits, 100, Load::Batches { count, period_ns });
        cluster.add(2, &limits, 100, Load::Batches { count: 1, period_ns: 100 * MS });
        let sent = cluster.run(10 * SECOND);
        assert_near(&sent, 50_000, 10);
        assert_near(&sent[1..], 10_100, 2);
    }
}

#[test]
fn publishers_below_the_limit_never_wait() {
    let (mut cluster, limits) = (Cluster::new(3), [limit("a", 1000, 0)]);
    for (router, period_ms) in [(0, 2), (1, 5), (2, 10)] {
        cluster.add(router, &limits, 10, Load::Batches { count: 1, period_ns: period_ms * MS });
    }
    assert_eq!(cluster.run(5 * SECOND), [2500, 1000, 500]);
    assert!(cluster.routers.iter().all(|engine| engine.account_views()[0].rate_wait_ns == 0));
}

#[test]
fn each_side_of_a_partition_gets_the_limit_until_it_heals() {
    let mut cluster = Cluster::new(2);
    (0..2).for_each(|router| cluster.add(router, &[limit("a", 1000, 0)], 10, Load::Flood));
    for (is_partitioned, expected) in [(false, 2000), (true, 4000), (false, 2000)] {
        cluster.is_partitioned = is_partitioned;
        cluster.run(2200 * MS);
        assert_near(&cluster.run(2 * SECOND), expected, 2);
    }
}

#[test]
fn connections_share_a_limit_equally() {
    for rate in [100, 20_000] {
        let mut cluster = Cluster::new(1);
        (0..20).for_each(|_| cluster.add(0, &[limit("a", rate, 0)], 10, Load::Flood));
        cluster.run(SECOND);
        cluster.run(10 * SECOND).iter().for_each(|&sent| assert_near(&[sent], rate / 2, 5));
    }
}

#[test]
fn user_limit_applies_within_the_account_limit() {
    let (mut cluster, account) = (Cluster::new(1), limit("account", 100, 0));
    (0..2).for_each(|_| cluster.add(0, &[limit("user", 10, 0), account.clone()], 10, Load::Flood));
    cluster.add(0, &[limit("generous", 1_000_000, 0), account], 10, Load::Flood);
    let sent = cluster.run(20 * SECOND);
    assert_near(&sent, 2000, 2);
    sent[..2].iter().for_each(|&each| assert_near(&[each], 100, 10));
}

#[test]
fn message_larger_than_a_second_of_bytes_passes_and_is_paid_for() {
    let mut cluster = Cluster::new(1);
    cluster.add(0, &[limit("a", 0, 1000)], 5000, Load::Flood);
    assert_eq!([cluster.run(4 * SECOND), cluster.run(SECOND), cluster.run(10 * SECOND)], [[1], [1], [2]]);
}

#[test]
fn reconnecting_does_not_clear_a_debt() {
    let (mut cluster, limits) = (Cluster::new(1), [limit("a", 0, 1000)]);
    cluster.add(0, &limits, 5000, Load::Flood);
    cluster.run(SECOND);
    cluster.routers[0].close(0, CloseReason::ClientClosed, None);
    cluster.publishers.clear();
    cluster.run(SECOND);
    cluster.add(0, &limits, 5000, Load::Flood);
    assert_eq!([cluster.run(2 * SECOND), cluster.run(SECOND)], [[0], [1]]);
}

#[test]
fn changed_limit_applies_to_a_waiting_connection() {
    let mut cluster = Cluster::new(1);
    cluster.add(0, &[limit("a", 0, 1)], 1000, Load::Batches { count: 5000, period_ns: u64::MAX });
    assert_eq!(cluster.run(SECOND), [1]);
    cluster.routers[0].set_rate_limits(0, vec![limit("a", 0, 1_000_000)], cluster.now_ns);
    assert_near(&cluster.run(2 * SECOND), 2000, 5);
    cluster.routers[0].set_rate_limits(0, Vec::new(), cluster.now_ns);
    assert_eq!(cluster.routers[0].next_rate_turn(cluster.now_ns), Some(cluster.publishers[0].slot));
    cluster.run(SECOND);
    assert_eq!(cluster.publishers[0].sent, 5000);
    assert_eq!(cluster.routers[0].next_rate_turn(u64::MAX), None);
}

#[test]
fn only_publishes_wait() {
    let (mut engine, limits) = (Engine::new(Settings::default(), 1), [limit("a", 0, 1)]);
    engine.install_account(0, None);
    let [publisher, subscriber] = [1, 2].map(|cid| engine.open(admission(cid, &limits), 1));
    assert_eq!(engine.feed(publisher, &frame(100).repeat(3), 0, 1).used, frame(100).len());
    assert_eq!(engine.feed(subscriber, b"SUB a 1\r\nPING\r\nPUB a 0\r\n\r\n", 0, 1).used, 15);
    assert_eq!(engine.conn(subscriber).unwrap().pending(), b"PONG\r\n".len());
}

#[test]
fn waiting_client_is_neither_pinged_nor_stale_until_its_input_is_processed() {
    let mut engine = Engine::new(Settings::default(), 1);
    engine.install_account(0, None);
    let slot = engine.open(Admission { ping_interval_ns: SECOND, ..admission(1, &[limit("a", 0, 10)]) }, 1);
    engine.feed(slot, &frame(200).repeat(2), 0, 1);
    let mut closed_at = None;
    for now_ns in (1..300).map(|step| step * 100 * MS) {
        engine.tick(now_ns);
        if engine.next_rate_turn(now_ns).is_some() {
            assert_eq!(engine.conn(slot).unwrap().pending(), 0);
            assert_eq!(engine.feed(slot, &frame(200), 0, now_ns).used, frame(200).len());
        }
        if let Some(Event::ConnectionClosed { reason, stats, .. }) = engine.events().pop() {
            closed_at = Some((reason, stats.traffic.in_msgs, now_ns > 20 * SECOND));
        }
    }
    assert_eq!(closed_at, Some((CloseReason::StaleConnection, 2, true)));
}

#[test]
fn malformed_reports_are_ignored() {
    let mut cluster = Cluster::new(1);
    cluster.add(0, &[limit("a", 1000, 0)], 10, Load::Flood);
    let report = |used: f32| [&[7; 8][..], b"\x01a", &used.to_le_bytes(), &[0; 12]].concat();
    let valid = report(900.0);
    let truncated = (0..valid.len()).map(|length| valid[..length].to_vec());
    for malformed in truncated.chain([f32::NAN, f32::INFINITY, -1e9].map(report)) {
        cluster.routers[0].apply_rate_report(&malformed, cluster.now_ns);
    }
    assert_near(&cluster.run(SECOND), 1100, 2);
    cluster.routers[0].apply_rate_report(&valid, cluster.now_ns);
    assert_near(&cluster.run(SECOND), 100, 5);
}
