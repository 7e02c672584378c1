//! The rules that hold between any two calls of the engine.

use crate::accounts::Account;
use crate::engine::Engine;
use crate::invariants::{require, Checked};
use crate::subjects::sublist::Target;

impl Engine {
    /// Returns the first rule that is broken. This visits all state, so it is meant for simulators and fuzzers.
    ///
    /// Call it between operations: not after `take_dirty` until those connections are flushed, and not after lowering
    /// the total pending limit until the next flush.
    pub fn check_invariants(&self) -> Checked {
        self.conns.check_invariants(&self.accounts)?;
        self.subs.check_invariants(&self.conns, &self.accounts)?;
        require(self.tracing.is_none() && self.imported_by.is_none(), "a message's context ends with its delivery")?;
        self.accounts.iter().try_for_each(|account| self.check_account(account))
    }

    fn check_account(&self, account: &Account) -> Checked {
        account.sublist.check_invariants()?;
        let is_current = |target: &Target| self.subs.get(target.sub).is_some_and(|sub| sub.conn == target.conn);
        let is_open = |slot: u32| self.conns.get(slot).is_some_and(|conn| conn.closing().is_none());
        for result in account.match_cache.results() {
            let mut targets = result.plain.iter().chain(result.queues.iter().flat_map(|group| &group.members));
            require(targets.all(is_current), "a cached match names only existing subscriptions")?;
            require(result.peers.iter().all(|peer| is_open(peer.conn)), "a cached match names only open connections")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::connections::Admission;
    use crate::engine::{Engine, Settings};
    use crate::protocol::errors::CloseReason;

    fn check_after(change: fn(&mut Engine, u32)) -> Option<&'static str> {
        let mut engine = Engine::new(Settings::default(), 1);
        engine.install_account(0, None);
        let slot = engine.open(Admission { cid: 1, ..Admission::default() }, 1);
        engine.add_sub(slot, b"a.*", None, b"1");
        change(&mut engine, slot);
        engine.check_invariants().err()
    }

    #[test]
    fn broken_rule_is_named() {
        assert_eq!(check_after(|_, _| ()), None);
        assert_eq!(check_after(|engine, _| engine.close(1, CloseReason::ClientClosed, None)), None);
        assert_eq!(
            check_after(|engine, _| _ = engine.accounts.get_mut(0).unwrap().sublist.insert(b"b", 0)),
            Some("a subscription is in exactly one sublist")
        );
        assert_eq!(
            check_after(|engine, slot| drop(engine.conns.get_mut(slot).unwrap().subs.take())),
            Some("a subscription is listed under its sid by its connection")
        );
        assert_eq!(
            check_after(|engine, slot| engine.conns.get_mut(slot).unwrap().out.push_borrowed(0, 1)),
            Some("output that references a read buffer awaits a flush")
        );
    }
}
