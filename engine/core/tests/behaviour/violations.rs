//! A client gets an error for every permissions violation. The control plane gets the first of each kind, and a total.

use std::sync::Arc;

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::monitoring::Event;
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::subjects::permissions::{Permissions, PermissionsSpec};

const PERIOD_NS: u64 = 10_000_000_000;

struct Device {
    engine: Engine,
    slot: u32,
}

impl Device {
    fn new() -> Self {
        let mut engine = Engine::new(Settings::default(), 1);
        engine.install_account(0, None);
        let allowed = Some(vec![b"new".to_vec()]);
        let spec =
            PermissionsSpec { publish_allow: allowed.clone(), subscribe_allow: allowed, ..PermissionsSpec::default() };
        let permissions = Some(Arc::new(Permissions::compile(&spec).unwrap()));
        let slot = engine.open(Admission { cid: 1, permissions, payload_max: 100, ..Admission::default() }, 1);
        Self { engine, slot }
    }

    /// Returns the number of errors that the client gets.
    fn send(&mut self, text: &str, now_ns: u64) -> usize {
        let (mut used, mut output) = (0, Vec::new());
        while used < text.len() {
            used += self.engine.feed(self.slot, text.as_bytes(), used, now_ns).used;
        }
        self.engine.conn(self.slot).unwrap().out().chunks(&[], |chunk| {
            output.extend_from_slice(chunk);
            true
        });
        self.engine.record_written(self.slot, output.len());
        String::from_utf8(output).unwrap().matches("-ERR 'Permissions Violation").count()
    }

    fn reports(&mut self) -> Vec<String> {
        let events = std::iter::from_fn(|| self.engine.events().pop());
        let describe = |event| match event {
            Event::PermissionViolation { kind, subject, unreported, .. } => {
                Some(format!("{kind:?} {} {unreported}", String::from_utf8_lossy(&subject)))
            }
            _ => None,
        };
        events.filter_map(describe).collect()
    }
}

#[test]
fn repetitions_are_reported_as_a_total_after_the_period() {
    let mut device = Device::new();
    assert_eq!(device.send(&"PUB old 0\r\n\r\nSUB old 1\r\nPUB other 0\r\n\r\n".repeat(1000), 1), 3000);
    assert_eq!(device.reports(), ["Publish old 0", "Subscribe old 0", "Publish other 0"]);
    assert_eq!(device.engine.take_refusals().iter().map(|each| each.count).collect::<Vec<_>>(), [2000, 1000]);
    device.engine.tick(PERIOD_NS);
    assert_eq!((device.reports().len(), device.engine.next_due_ns()), (0, Some(PERIOD_NS + 1)));
    device.engine.tick(PERIOD_NS + 1);
    assert_eq!(device.reports(), ["Publish old 2997"]);
    device.send("PUB old 0\r\n\r\n", PERIOD_NS + 2);
    device.engine.tick(3 * PERIOD_NS);
    assert_eq!(device.reports(), ["Publish old 0"]);
}

#[test]
fn many_different_subjects_are_counted_until_the_connection_closes() {
    let mut device = Device::new();
    assert_eq!(device.send(&(0..100).map(|number| format!("PUB s{number} 0\r\n\r\n")).collect::<String>(), 1), 100);
    assert_eq!(device.reports().len(), 16);
    device.engine.close(1, CloseReason::ClientClosed, None);
    assert_eq!(device.reports(), ["Publish s16 84"]);
}
