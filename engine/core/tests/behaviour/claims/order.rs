//! A change belongs to its term, and keeps its place among the waiting messages of its connection.

use natsfleet_core::engine::LocalServer;

use super::{payloads, Network, GROUP, NODES, ROUTERS, SECOND};

const GATEWAY: usize = 3;
const LEAFNODE: usize = 4;
const NOTHING: [&str; 0] = [];

impl Network {
    /// Node 0 leads the stream `S` and the meta group.
    fn with_api() -> Self {
        let mut net = Self::new();
        for at in 0..NODES {
            net.routers[at].set_local_server(LocalServer { system_account: Some(1), ..LocalServer::default() });
            net.send(net.links[at], "RS+ A $JS.API.STREAM.>\r\n");
        }
        net.lead_stream(0);
        net.lead_meta(0);
        net.pass(2 * SECOND);
        net
    }

    fn lead_stream(&mut self, node: usize) {
        self.term += 1;
        let claim = format!("$NF.CLAIM.{GROUP}.{}.{node}.R.C 1", self.term);
        self.send(self.links[node], &format!("RS+ A orders\r\nRS+ A $NF.LEADS.S {claim}\r\nRS+ A orders {claim}\r\n"));
        self.settle();
    }

    fn lead_meta(&mut self, node: usize) {
        self.term += 1;
        self.send(self.links[node], &format!("RS+ SYS $NF.LEADS $NF.CLAIM.0.{}.{node}.R.C 1\r\n", self.term));
        self.settle();
    }

    fn step_down(&mut self, node: usize) {
        self.suspend(node);
        self.settle();
        self.withdraw(node);
        self.settle();
    }

    fn ask(&mut self, at: usize, request: &str, payload: &str) {
        let line = format!("PUB $JS.API.STREAM.{request}.S reply{at} {}\r\n{payload}\r\n", payload.len());
        self.send(self.clients[at], &line);
    }

    /// Returns the payloads that a node has got since the last call, and sends the receipts for them.
    fn serve(&mut self, node: usize) -> Vec<String> {
        self.settle();
        let output = self.read(self.links[node]);
        let marks = output.split_whitespace().filter(|word| word.starts_with("$NF.CLAIM.ASK."));
        for receipt in marks.filter_map(|mark| mark.rsplit('.').next()).filter(|&receipt| receipt != "0") {
            self.send(self.links[node], &format!("CTL DONE {receipt}\r\n"));
        }
        payloads(&output)
    }

    fn errors(&mut self, at: usize) -> usize {
        self.settle();
        self.read(self.clients[at]).matches("10008").count()
    }
}

#[test]
fn request_names_the_term_of_the_claim_that_it_has_followed() {
    let mut net = Network::with_api();
    net.ask(1, "PURGE", "#purge");
    net.settle();
    assert!(net.read(net.links[0]).contains(&format!("$NF.CLAIM.ASK.{GROUP}.1.0 ")));
}

#[test]
fn messages_behind_a_waiting_change_stay_until_its_receipt() {
    for at in 0..ROUTERS {
        let mut net = Network::with_api();
        net.step_down(0);
        net.publish(at, "#1");
        net.ask(at, "PURGE", "#2");
        net.ask(at, "MSG.DELETE", "#3");
        net.publish(at, "#4");
        net.ask(at, "PURGE", "#5");
        net.settle();
        net.lead_stream(2);
        net.publish(at, "#6");
        for expected in [&["#1", "#2", "#3"][..], &["#4", "#5"], &["#6"]] {
            assert_eq!(net.serve(2), expected, "through router {at}");
        }
        net.settle();
        net.publish(at, "#7");
        assert_eq!((net.serve(2), net.errors(at)), (vec!["#7".into()], 0));
    }
}

#[test]
fn unconfirmed_change_delays_only_its_own_connection_and_for_a_limited_time() {
    let mut net = Network::with_api();
    net.step_down(0);
    net.ask(1, "PURGE", "#purge");
    net.lead_stream(2);
    net.read(net.links[2]);
    net.publish(1, "#same");
    net.publish(GATEWAY, "#other");
    assert_eq!(net.serve(2), ["#other"]);
    net.pass(3 * SECOND);
    assert_eq!(net.serve(2), ["#same"]);
}

#[test]
fn update_keeps_its_place_whichever_leader_is_missing() {
    let mut net = Network::with_api();
    net.send(net.links[0], "CTL SUSPEND 0 0\r\n");
    net.settle();
    net.ask(1, "UPDATE", "#update");
    net.publish(1, "#after");
    assert_eq!(net.serve(0), NOTHING);
    net.lead_meta(2);
    assert_eq!(net.serve(0), NOTHING);
    assert_eq!(net.serve(2), ["#update"]);
    assert_eq!(net.serve(0), ["#after"]);

    net.step_down(0);
    net.publish(1, "#before");
    net.ask(1, "UPDATE", "#update");
    assert_eq!(net.serve(2), NOTHING);
    net.lead_stream(2);
    assert_eq!(net.serve(2), ["#before", "#update"]);
}

#[test]
fn change_for_a_deleted_stream_does_not_go_to_the_meta_leader() {
    let mut net = Network::with_api();
    net.step_down(0);
    net.ask(1, "PURGE", "#purge");
    net.send(net.links[1], &format!("CTL END {GROUP}\r\n"));
    assert_eq!((net.serve(0), net.serve(1)), (vec![], vec!["#purge".into()]));
}

#[test]
fn paused_router_gives_old_requests_to_no_later_leader() {
    for at in [1, GATEWAY] {
        let mut net = Network::with_api();
        net.cut_off = Some(1);
        net.step_down(0);
        net.lead_stream(2);
        net.pass_without(Some(1), 5 * SECOND);
        net.cut_off = None;
        net.settle();
        net.ask(at, "PURGE", "#purge");
        net.publish(at, "#put");
        net.ask(at, "INFO", "#info");
        net.send(net.clients[at], "PUB orders 6\r\n#plain\r\n");
        assert_eq!((net.serve(2), net.errors(at)), (vec!["#info".into(), "#plain".into()], 2), "through router {at}");
        net.pass(SECOND);
        net.ask(at, "PURGE", "#new");
        assert_eq!(net.serve(2), ["#new"]);
    }
}

#[test]
fn paused_router_refuses_what_has_waited_too_long_and_serves_the_same_term() {
    let mut net = Network::with_api();
    net.pass_without(Some(1), 5 * SECOND);
    net.ask(1, "PURGE", "#purge");
    assert_eq!(net.serve(0), ["#purge"]);
    net.pass(2 * SECOND);
    net.step_down(0);
    net.publish(1, "#waiting");
    net.pass_without(Some(1), 5 * SECOND);
    net.lead_stream(2);
    assert_eq!((net.serve(2), net.errors(1)), (vec![], 1));
}

#[test]
fn request_that_was_cut_off_reaches_no_later_leader() {
    for (at, next) in [(1, 0), (GATEWAY, 2), (LEAFNODE, 2)] {
        let mut net = Network::with_api();
        net.cut_off = Some(at);
        net.ask(at, "PURGE", "#purge");
        net.publish(at, "#put");
        net.step_down(0);
        net.lead_stream(next);
        net.pass(6 * SECOND);
        net.cut_off = None;
        assert_eq!((net.serve(next), net.errors(at)), (vec![], 2), "through router {at}");
        net.publish(at, "#new");
        assert_eq!(net.serve(next), ["#new"]);
    }
}

#[test]
fn gateway_is_flushed_for_the_last_time_after_its_waiting_messages() {
    let mut net = Network::with_api();
    net.step_down(0);
    net.publish(GATEWAY, "#waiting");
    net.settle();
    // Of the two connections between these routers, the inbound one was opened last.
    let inbound = net.wires.iter().rposition(|wire| wire.from.0 == 1 && wire.to.is_some_and(|to| to.0 == GATEWAY));
    let inbound = &mut net.wires[inbound.unwrap()];
    let (end, confirmation) = (inbound.from, format!("CTL DONE {}", u64::MAX));
    inbound.to = None;
    net.send(end, &format!("CTL FLUSH {}\r\n", u64::MAX));
    net.pass(SECOND);
    assert!(!net.read(end).contains(&confirmation));
    net.lead_stream(2);
    assert_eq!(payloads(&net.read(net.links[2])), ["#waiting"]);
    assert!(net.read(end).contains(&confirmation));
}

#[test]
fn held_messages_are_not_overtaken_if_the_next_leader_claims_no_subjects() {
    let mut net = Network::with_api();
    net.step_down(0);
    net.ask(1, "PURGE", "#1");
    net.publish(1, "#2");
    net.send(net.links[2], &format!("RS+ A orders\r\nRS+ A $NF.LEADS.S $NF.CLAIM.{GROUP}.9.2.U.C 1\r\n"));
    net.pass(SECOND);
    net.publish(1, "#3");
    assert_eq!(net.serve(2), ["#1"]);
    assert_eq!(net.serve(2), ["#2", "#3"]);
}

#[test]
fn leafnode_that_was_cut_off_long_before_a_new_term_is_late() {
    let mut net = Network::with_api();
    net.cut_off = Some(LEAFNODE);
    net.ask(LEAFNODE, "PURGE", "#purge");
    net.pass(9 * SECOND);
    net.step_down(0);
    net.lead_stream(2);
    net.pass(3 * SECOND);
    net.cut_off = None;
    assert_eq!((net.serve(2), net.errors(LEAFNODE)), (vec![], 1));
}

#[test]
fn leafnode_that_only_receives_slowly_is_not_late() {
    let mut net = Network::with_api();
    net.wires.iter_mut().filter(|wire| wire.to.is_some_and(|to| to.0 == LEAFNODE)).for_each(|wire| wire.to = None);
    net.step_down(0);
    net.lead_stream(2);
    for _ in 0..9 {
        net.pass(SECOND);
        net.publish(LEAFNODE, "#recent");
        assert_eq!(net.serve(2), ["#recent"]);
    }
}

#[test]
fn late_publish_is_marked_with_the_newest_stream_of_its_time() {
    let mut net = Network::with_api();
    net.cut_off = Some(LEAFNODE);
    net.publish(LEAFNODE, "#late");
    net.send(net.links[2], &format!("RS+ A orders\r\nRS+ A $NF.LEADS.NEW $NF.CLAIM.{}.1.2.U.C 1\r\n", GROUP + 1));
    net.pass(6 * SECOND);
    net.cut_off = None;
    net.settle();
    assert!(net.read(net.links[2]).contains(&format!("$NF.CLAIM.UPTO.{GROUP} ")));
}
