//! Batched publishes must be indistinguishable from individual ones. A lowercase verb bypasses batching and provides
//! the baseline.

use natsfleet_core::connections::Admission;
use natsfleet_core::connections::SubCursor;
use natsfleet_core::engine::{Engine, Settings, StampedAccount};
use natsfleet_core::protocol::ConnectOptions;
use proptest::prelude::*;

const CLIENTS: usize = 3;

#[derive(Debug, Clone)]
enum Step {
    Subscribe { client: usize, arguments: &'static str },
    Unsubscribe { client: usize, max: u8 },
    Publish { client: usize, messages: Vec<Messages>, cut: usize, drained: bool },
}

/// The same message `times` times.
#[derive(Debug, Clone)]
struct Messages {
    args: &'static str,
    bytes: usize,
    times: usize,
}

fn messages() -> impl Strategy<Value = Messages> {
    let args = prop::sample::select(vec!["a", "a", "a", "b", "c", "a re.ply", "a 7"]);
    let bytes = prop::sample::select(vec![0, 2, 2, 300, 1020, 1100, 70_000]);
    (args, bytes, 1usize..30).prop_map(|(args, bytes, times)| Messages { args, bytes, times })
}

fn step() -> impl Strategy<Value = Step> {
    let arguments = prop::sample::select(vec!["a 1", "a 1", "* 2", "b 3", "b q 4", "a.long.sid.that.goes.on"]);
    let parts = prop::collection::vec(messages(), 1..4);
    prop_oneof![
        2 => (0..CLIENTS, arguments).prop_map(|(client, arguments)| Step::Subscribe { client, arguments }),
        1 => (0..CLIENTS, 0..40u8).prop_map(|(client, max)| Step::Unsubscribe { client, max }),
        4 => (0..CLIENTS, parts, any::<usize>(), any::<bool>())
            .prop_map(|(client, messages, cut, drained)| Step::Publish { client, messages, cut, drained }),
    ]
}

struct Server {
    engine: Engine,
    slots: Vec<u32>,
    received: Vec<Vec<u8>>,
    verb: &'static str,
    is_stamped: bool,
}

impl Server {
    fn new(settings: Settings, options: &[ConnectOptions], is_stamped: bool, verb: &'static str) -> Self {
        let mut engine = Engine::new(settings, 1);
        engine.install_account(0, None);
        let stamped = is_stamped.then(|| StampedAccount { account: 0, prefix: b"account=A"[..].into() });
        engine.set_stamped_accounts(stamped.into_iter().collect());
        let admission = |(at, &options): (usize, &ConnectOptions)| Admission {
            cid: at as u64 + 1,
            options,
            payload_max: 100_000,
            publisher: format!("&user={at}").into_bytes().into(),
            ..Admission::default()
        };
        let slots: Vec<u32> = options.iter().enumerate().map(admission).map(|client| engine.open(client, 1)).collect();
        Self { engine, received: vec![Vec::new(); slots.len()], slots, verb, is_stamped }
    }

    /// Feeds the input in two reads, split at `cut`.
    fn send(&mut self, client: usize, input: &[u8], cut: usize, drained: bool) {
        let mut at = 0;
        for read in [&input[..cut], input] {
            loop {
                let fed = self.engine.feed(self.slots[client], read, at, 2);
                at += fed.used;
                self.flush(read, drained);
                if fed.need != 0 || at == read.len() {
                    break;
                }
            }
        }
    }

    fn flush(&mut self, input: &[u8], drained: bool) {
        let mut dirty = Vec::new();
        self.engine.take_dirty(&mut dirty);
        for slot in dirty {
            let at = self.slots.iter().position(|&known| known == slot).expect("slot must belong to a client");
            let Some(conn) = self.engine.conn(slot).filter(|_| drained) else {
                self.engine.flushed(slot, input, 2);
                continue;
            };
            let pending = conn.out().pending();
            conn.out().chunks(input, |part| {
                self.received[at].extend_from_slice(part);
                true
            });
            self.engine.record_written(slot, pending);
            self.engine.flushed(slot, input, 2);
        }
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Subscribe { client, arguments } => {
                let arguments = if arguments.contains("sid") { format!("a {arguments}") } else { (*arguments).into() };
                let line = format!("SUB {arguments}\r\n");
                self.send(*client, line.as_bytes(), 0, true);
            }
            Step::Unsubscribe { client, max } => {
                self.send(*client, format!("UNSUB 1 {max}\r\n").as_bytes(), 0, true);
            }
            Step::Publish { client, messages, cut, drained } => {
                let mut input = Vec::new();
                for Messages { args, bytes, times } in messages {
                    let line = format!("{} {args} {bytes}\r\n", self.verb);
                    let frame = [line.as_bytes(), &vec![b'x'; *bytes], b"\r\n"].concat();
                    input.extend(frame.repeat(*times));
                }
                let cut = cut % input.len();
                self.send(*client, &input, cut, *drained);
            }
        }
    }

    /// Formats all externally visible state.
    fn snapshot(&mut self) -> String {
        let cids: Vec<u64> = (1..=self.slots.len() as u64).collect();
        let events: Vec<_> = std::iter::from_fn(|| self.engine.events().pop()).collect();
        let (conns, accounts) = (self.engine.conn_views(&cids), self.engine.account_views());
        let mut totals = self.engine.totals();
        if self.is_stamped {
            // Only a batch borrows a large stamped payload from the input, so the same backlog has other buffers.
            totals.backlog_bytes = 0;
        }
        format!(
            "{totals:?}\n{conns:?}\n{accounts:?}\n{:?}\n{events:?}",
            self.engine.sub_views(&mut SubCursor::new(cids))
        )
    }
}

proptest! {
    #[test]
    fn batched_publish_matches_unbatched(
        steps in prop::collection::vec(step(), 1..20),
        pending_max in prop::sample::select(vec![3000, 300_000, 64 << 20]),
        no_stall in any::<bool>(),
        is_stamped in any::<bool>(),
        flags in prop::collection::vec((any::<bool>(), prop::bool::weighted(0.2), any::<bool>()), CLIENTS),
    ) {
        let settings = Settings { pending_max, no_stall, ..Settings::default() };
        let to_options = |&(echo, verbose, headers): &(bool, bool, bool)| {
            ConnectOptions { verbose, pedantic: false, echo, headers, no_responders: headers }
        };
        let options: Vec<ConnectOptions> = flags.iter().map(to_options).collect();
        let mut batched = Server::new(settings.clone(), &options, is_stamped, "PUB");
        let mut unbatched = Server::new(settings, &options, is_stamped, "pub");
        for step in &steps {
            batched.run(step);
            unbatched.run(step);
            prop_assert!(batched.received == unbatched.received, "client output differs after {:?}", step);
            prop_assert_eq!(batched.snapshot(), unbatched.snapshot());
        }
    }
}
