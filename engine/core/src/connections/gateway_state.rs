//! The interest modes and no-interest subjects of one gateway connection.

use std::collections::{HashMap, HashSet};

use crate::accounts::Accounts;
use crate::connections::Connections;
use crate::monitoring::InterestMode;
use crate::protocol::ConnKind;
use crate::subjects::subject;

/// Maximum no-interest subjects per account and outbound gateway. Further subjects continue to be sent.
const NO_INTEREST_MAX: usize = 16_384;
/// Maximum number of unknown accounts reported with `A-` to one inbound gateway.
const UNKNOWN_ACCOUNTS_MAX: usize = 16_384;
/// Longer subjects and account names are not tracked.
const NAME_BYTES_MAX: usize = 1024;

/// An outbound gateway's interest state for one account.
#[derive(Debug, Default)]
struct AccountInterest {
    mode: InterestMode,
    /// The gateway sent `A-` for this account.
    no_account_interest: bool,
    no_interest: HashSet<Box<[u8]>>,
}

/// How far an outbound connection has come in replacing another one, or in being replaced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum GatewayPhase {
    /// It collects the remote interest, while the earlier connection carries the messages.
    Joining,
    /// It takes the messages, and keeps them until the earlier connection has closed.
    Buffering,
    #[default]
    Active,
    /// It takes no more messages.
    Replaced,
}

/// Per-connection gateway state.
#[derive(Debug, Default)]
pub(crate) struct GatewayState {
    pub phase: GatewayPhase,
    /// The remote cluster belongs to this cluster's meta group.
    pub shares_meta_group: bool,
    /// nats-server runs JetStream in the remote cluster, and natsfleet in this one.
    pub serves_own_api: bool,
    /// Outbound only: all accounts are in interest-only mode.
    interest_only: bool,
    by_account: HashMap<u32, AccountInterest>,
    /// Inbound only: unknown accounts already reported with `A-`.
    unknown: HashSet<Box<[u8]>>,
}

impl GatewayState {
    pub fn new(interest_only: bool) -> Self {
        Self { interest_only, ..Self::default() }
    }

    pub fn mode(&self, account: u32) -> InterestMode {
        match self.by_account.get(&account) {
            _ if self.interest_only => InterestMode::InterestOnly,
            Some(interest) => interest.mode,
            None => InterestMode::Optimistic,
        }
    }

    /// Returns true if `subject` is sent without explicit interest.
    pub fn sends_optimistically(&self, account: u32, subject: &[u8]) -> bool {
        if self.mode(account) == InterestMode::InterestOnly {
            return false;
        }
        self.by_account
            .get(&account)
            .is_none_or(|interest| !interest.no_account_interest && !interest.no_interest.contains(subject))
    }

    /// Whether only the gateway's subscriptions decide what it gets in an account.
    pub fn is_interest_only(&self, account: u32) -> bool {
        self.mode(account) == InterestMode::InterestOnly
    }

    fn account_mut(&mut self, account: u32) -> &mut AccountInterest {
        self.by_account.entry(account).or_default()
    }

    pub fn no_interest_count(&self, account: u32) -> usize {
        self.by_account.get(&account).map_or(0, |interest| interest.no_interest.len())
    }

    /// Returns the accounts that have interest state.
    pub fn accounts(&self) -> impl Iterator<Item = u32> + '_ {
        self.by_account.keys().copied()
    }

    /// Handles `RS+` outside interest-only mode. Returns the mode and whether cached matches are stale.
    pub fn record_interest(&mut self, account_id: u32, subject: &[u8], is_queue: bool) -> (InterestMode, bool) {
        let interest = self.account_mut(account_id);
        let previous_len = interest.no_interest.len();
        match is_queue {
            // Queue interest cancels an earlier `A-`; no-interest is tracked per subject again.
            true => interest.no_account_interest = false,
            false => interest.no_interest.retain(|no_interest| !subject::matches(subject, no_interest)),
        }
        (interest.mode, interest.no_interest.len() != previous_len || is_queue)
    }

    /// Handles `RS-` outside interest-only mode. Returns true if the subject was newly recorded.
    pub fn record_no_interest(&mut self, account_id: u32, subject: &[u8]) -> bool {
        let interest = self.account_mut(account_id);
        let fits = interest.no_interest.len() < NO_INTEREST_MAX && subject.len() <= NAME_BYTES_MAX;
        fits && interest.no_interest.insert(subject.into())
    }
}

impl Connections {
    /// Any connection but a gateway counts as active.
    #[inline]
    pub(crate) fn gateway_phase(&self, slot: u32) -> GatewayPhase {
        self.get(slot).and_then(|conn| conn.gateway.as_ref()).map(|gateway| gateway.phase).unwrap_or_default()
    }

    pub(crate) fn set_gateway_phase(&mut self, slot: u32, phase: GatewayPhase) {
        let Some(conn) = self.slots.get_mut(slot) else { return };
        conn.gateway.iter_mut().for_each(|gateway| gateway.phase = phase);
        self.output.mark_dirty(conn, slot);
    }

    /// Returns whether the interest that arrives on a connection must attract no messages.
    pub(crate) fn defers_interest(&self, slot: u32) -> bool {
        matches!(self.gateway_phase(slot), GatewayPhase::Joining | GatewayPhase::Replaced)
    }

    /// Handles `A-` (`no_interest` is true) or `A+`.
    pub(crate) fn handle_gateway_account_interest(
        &mut self,
        accounts: &mut Accounts,
        slot: u32,
        account: &[u8],
        no_interest: bool,
    ) {
        let Some(account_id) = accounts.id_of(account) else { return };
        let Some(gateway) = self.gateway_mut(slot) else { return };
        let interest = gateway.account_mut(account_id);
        interest.no_account_interest = no_interest;
        interest.no_interest.clear();
        accounts.reset_match_cache(account_id);
    }

    /// Starts or completes an outbound gateway's switch to interest-only mode for an account.
    pub(crate) fn switch_interest_mode(&mut self, accounts: &mut Accounts, cid: u64, account: &[u8], complete: bool) {
        let Some(account_id) = accounts.id_of(account) else { return };
        let Some(slot) = self.slot_of(cid) else { return };
        let Some(gateway) = self.gateway_mut(slot) else { return };
        let interest = gateway.account_mut(account_id);
        interest.mode = if complete { InterestMode::InterestOnly } else { InterestMode::Transitioning };
        interest.no_account_interest = false;
        if complete {
            interest.no_interest.clear();
        }
        accounts.reset_match_cache(account_id);
    }

    /// Sends `A-`, once per account, to an inbound gateway that published to an unknown account.
    pub(crate) fn send_account_unsub(&mut self, slot: u32, account: &[u8]) {
        let Some(conn) = self.slots.get_mut(slot).filter(|conn| conn.kind == ConnKind::GatewayIn) else { return };
        let Some(gateway) = &mut conn.gateway else { return };
        let fits = gateway.unknown.len() < UNKNOWN_ACCOUNTS_MAX && account.len() <= NAME_BYTES_MAX;
        if fits && gateway.unknown.insert(account.into()) {
            self.send(slot, &[b"A- ", account, b"\r\n"].concat());
        }
    }

    pub(crate) fn gateway_mut(&mut self, slot: u32) -> Option<&mut GatewayState> {
        self.slots.get_mut(slot)?.gateway.as_deref_mut()
    }
}
