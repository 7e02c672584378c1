//! Ordering between `Forwarder::call` results and events.

use std::os::unix::net::UnixStream;

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::Settings;
use natsfleet_core::monitoring::Event;
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::ConnectOptions;
use natsfleet_driver::Forwarder;

const ROUNDS: usize = 5_000;

#[test]
fn events_are_published_before_call_returns() {
    let forwarder = Forwarder::start(Settings::default(), 7, 1).unwrap();
    forwarder.submit(|event_loop| event_loop.engine().install_account(0, None));
    for round in 0..ROUNDS {
        let (near, _far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        let cid = forwarder.next_cid();
        let options =
            ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
        let admission = Admission { cid, options, ..Admission::default() };
        forwarder.submit(move |event_loop| event_loop.adopt(near.into(), None, admission, b"", Vec::new()));
        let conns = forwarder.call(move |event_loop| {
            event_loop.engine().close(cid, CloseReason::ServerShutdown, None);
            event_loop.engine().totals().conns
        });
        assert_eq!(conns, Ok(0));
        let closed = forwarder
            .events(usize::MAX)
            .iter()
            .any(|e| matches!(e, Event::ConnectionClosed { cid: closed_cid, .. } if *closed_cid == cid));
        assert!(closed, "round {round}: the call returned before the close event was published");
    }
}
