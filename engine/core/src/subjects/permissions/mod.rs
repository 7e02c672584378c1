//! Compiled publish and subscribe permissions.
//!
//! [`Permissions`] is immutable, so all connections of a user share one instance. A reload compiles a new one and
//! rechecks existing subscriptions with [`Permissions::can_subscribe`]. Response permissions ([`ReplyGrants`]) change
//! per message and are stored on the connection.
//!
//! Deny overrides allow. `publish_allow: Some([])` allows nothing; like nats-server, the config loader converts an
//! empty list to `None`. A subject with an empty token matches no entry.
//!
//! A deny entry also covers the stored copies of MQTT messages on its subjects.
//!
//! The caller applies account mappings first and rejects reserved prefixes such as `_GR_.`.

mod read_scope;
mod replies;
mod rules;

use std::fmt;

pub use read_scope::ReadScope;
pub use replies::{ReplyGrants, REPLIES_BYTES_MAX, REPLIES_MAX};

use crate::protocol::quote::quoted;
use crate::subjects::reserved::{mqtt_original, MQTT_MESSAGES_PREFIX, MQTT_RETAINED_PREFIX};
use crate::subjects::subject;
use rules::Rules;

/// Default number of responses allowed per request.
pub const RESPONSES_MAX_DEFAULT: i64 = 1;
/// Default lifetime of a response permission, in nanoseconds.
pub const RESPONSES_EXPIRES_NS_DEFAULT: i64 = 120_000_000_000;

/// The entries that the control plane adds to the deny lists of a leafnode connection between two JetStream domains.
const DOMAIN_BOUNDARY: [&str; 3] = ["$JS.API.>", "$KV.>", "$OBJ.>"];
/// The entries that it adds for the users in the account of an auth callout.
const CALLOUT_SUBJECTS: [&str; 2] = ["$SYS.REQ.USER.AUTH", "$SYS._INBOX.>"];

/// The `allow_responses` limits. Negative values mean unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseSpec {
    /// Publishes per delivered request.
    pub max_msgs: i64,
    /// Nanoseconds after the delivery of the request.
    pub expires_ns: i64,
}

impl ResponseSpec {
    /// Replaces zeros with the defaults.
    fn with_defaults(self) -> Self {
        Self {
            max_msgs: if self.max_msgs == 0 { RESPONSES_MAX_DEFAULT } else { self.max_msgs },
            expires_ns: if self.expires_ns == 0 { RESPONSES_EXPIRES_NS_DEFAULT } else { self.expires_ns },
        }
    }
}

/// A user's configured permissions. An allow list of `None` allows everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PermissionsSpec {
    /// Allowed publish subjects.
    pub publish_allow: Option<Vec<Vec<u8>>>,
    /// Denied publish subjects, which override the allow list.
    pub publish_deny: Vec<Vec<u8>>,
    /// Allowed subscriptions: `subject` or `subject queue`.
    pub subscribe_allow: Option<Vec<Vec<u8>>>,
    /// Denied subscriptions: `subject` or `subject queue`.
    pub subscribe_deny: Vec<Vec<u8>>,
    /// Permission to respond to received requests.
    pub responses: Option<ResponseSpec>,
}

/// An invalid [`PermissionsSpec`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PermissionsError {
    /// An entry has an invalid subject.
    Subject(Vec<u8>),
    /// A subscribe entry has an invalid queue filter.
    Queue(Vec<u8>),
}

impl fmt::Display for PermissionsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subject(text) => write!(f, "subject {} is not a valid subject", quoted(text)),
            Self::Queue(text) => write!(f, "queue {} is not a valid queue", quoted(text)),
        }
    }
}

impl std::error::Error for PermissionsError {}

/// A user's compiled permissions.
#[derive(Debug)]
pub struct Permissions {
    publish_allow: Option<Rules>,
    publish_deny: Rules,
    subscribe_allow: Option<Rules>,
    subscribe_deny: Rules,
    /// The subscribe permissions as an encoded [`ReadScope`].
    read_scope: Box<[u8]>,
    responses: Option<ResponseSpec>,
}

impl Permissions {
    /// Compiles the lists. With `responses` and no publish allow list, the user may publish only responses.
    pub fn compile(spec: &PermissionsSpec) -> Result<Self, PermissionsError> {
        let mut publish_allow = spec.publish_allow.as_deref().map(Rules::from_subjects).transpose()?;
        if spec.responses.is_some() {
            publish_allow.get_or_insert_with(Rules::default);
        }
        Ok(Self {
            publish_allow,
            publish_deny: Rules::from_subjects(&spec.publish_deny)?,
            subscribe_allow: spec.subscribe_allow.as_deref().map(Rules::from_subscriptions).transpose()?,
            subscribe_deny: Rules::from_subscriptions(&spec.subscribe_deny)?,
            read_scope: ReadScope::encode(spec.subscribe_allow.as_deref(), &spec.subscribe_deny),
            responses: spec.responses.map(ResponseSpec::with_defaults),
        })
    }

    /// Uses other subscribe permissions for stream reads.
    pub fn with_read_scope(self, allow: Option<&[Vec<u8>]>, deny: &[Vec<u8>]) -> Self {
        Self { read_scope: ReadScope::encode(allow, deny), ..self }
    }

    /// Returns the stored subjects that may be read in an account that restricts reads.
    pub fn read_scope(&self) -> ReadScope<'_> {
        ReadScope(&self.read_scope)
    }

    /// Returns true if publishing to the mapped `subject` is allowed. If not, [`ReplyGrants::consume`] may still allow
    /// it.
    #[inline]
    pub fn can_publish(&self, subject: &[u8]) -> bool {
        self.publish_allow.as_ref().is_none_or(|allow| allow.matches(subject)) && !self.denies_publish(subject)
    }

    /// Returns true if publishing to every subject of `filter` is allowed.
    pub(crate) fn can_publish_all(&self, filter: &[u8], is_leafnode: bool) -> bool {
        if !subject::has_wildcard(filter) {
            return self.can_publish(filter);
        }
        // The entries that the server adds by itself must not keep every user from republishing to `>`.
        let is_built_in = |entry: &[u8]| {
            let is_listed = |list: &[&str]| list.iter().any(|each| each.as_bytes() == entry);
            !filter.starts_with(b"$") && (is_listed(&CALLOUT_SUBJECTS) || (is_leafnode && is_listed(&DOMAIN_BOUNDARY)))
        };
        let denies = |filter: &[u8]| {
            self.publish_deny.subjects().any(|entry| subject::overlap(entry, filter) && !is_built_in(entry))
        };
        self.publish_filters().any(|allowed| subject::covers(allowed, filter))
            && !denies(filter)
            && !mqtt_original(filter).is_some_and(denies)
    }

    #[inline]
    fn denies_publish(&self, subject: &[u8]) -> bool {
        std::iter::once(subject).chain(mqtt_original(subject)).any(|subject| self.publish_deny.matches(subject))
    }

    /// Like `can_publish`, for a leafnode connection. The stored copy of an allowed MQTT message is allowed too.
    #[inline]
    pub(crate) fn leafnode_can_publish(&self, subject: &[u8]) -> bool {
        self.can_publish(subject)
            || mqtt_original(subject)
                .is_some_and(|original| self.can_publish(original) && !self.denies_publish(subject))
    }

    /// Whether a hub may be told of interest in `subject`: it may send some of what matches. The MQTT streams may get
    /// some of their subjects.
    pub(crate) fn leafnode_can_advertise(&self, subject: &[u8]) -> bool {
        let is_partly_allowed = || self.publish_allow.as_ref().is_some_and(|allow| allow.overlaps(subject));
        self.can_publish(subject)
            || (is_partly_allowed() && !self.denies_publish(subject))
            || (mqtt_original(subject) == Some(b">") && !self.publish_deny.matches(subject))
    }

    /// Like `leafnode_can_publish`, for the other direction.
    #[inline]
    pub(crate) fn leafnode_can_receive(&self, subject: &[u8]) -> bool {
        let is_allowed = |original| self.can_subscribe(original, None) && !self.denies_delivery(subject, None);
        self.can_subscribe(subject, None) || mqtt_original(subject).is_some_and(is_allowed)
    }

    /// Returns true if the subscription is allowed. An allow entry must cover `subject`, so `a.*` admits neither `a.>`
    /// nor `*.b`. A subscription broader than a deny entry is allowed; see
    /// [`Permissions::delivery_filter_needed`].
    pub fn can_subscribe(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        if let Some(allow) = &self.subscribe_allow {
            let found = allow.find::<true>(subject, queue);
            // For queue subscriptions, entries with a queue take precedence over plain entries.
            let allowed = if queue.is_some() && found.queue_rules { found.queue } else { found.plain };
            if !allowed {
                return false;
            }
        }
        !self.denies_delivery(subject, queue)
    }

    /// Returns true if an allowed subscription could match a denied subject. Called once per subscription.
    pub fn delivery_filter_needed(&self, subscription: &[u8]) -> bool {
        let overlaps_copies = |prefix: &[u8]| {
            let copies = subject::intersection(subscription, &[prefix, b">"].concat());
            copies
                .is_some_and(|copies| mqtt_original(&copies).is_some_and(|filter| self.subscribe_deny.overlaps(filter)))
        };
        subject::has_wildcard(subscription)
            && !self.subscribe_deny.is_empty()
            && (self.subscribe_deny.overlaps(subscription)
                || [MQTT_MESSAGES_PREFIX, MQTT_RETAINED_PREFIX].into_iter().any(overlaps_copies))
    }

    /// Returns true if a message must be withheld from a filtered subscription. `queue` is the subscription's queue
    /// group.
    #[inline]
    pub fn denies_delivery(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        std::iter::once(subject).chain(mqtt_original(subject)).any(|subject| {
            let denied = self.subscribe_deny.find::<false>(subject, queue);
            denied.plain || denied.queue
        })
    }

    /// Returns the filters whose messages a subscription to `filter` does not get.
    pub(crate) fn list_withheld<'a>(&'a self, filter: &'a [u8], queue: Option<&[u8]>) -> Vec<&'a [u8]> {
        if !self.can_subscribe(filter, queue) {
            return vec![filter];
        }
        let applies = |entry: &&[u8]| {
            let denied = self.subscribe_deny.find::<true>(entry, queue);
            subject::overlap(entry, filter) && (denied.plain || denied.queue)
        };
        self.subscribe_deny.subjects().filter(applies).collect()
    }

    /// Returns the subjects of the publish allow list.
    pub(crate) fn publish_filters(&self) -> impl Iterator<Item = &[u8]> {
        allowed_filters(self.publish_allow.as_ref())
    }

    /// Returns the subjects of the subscribe allow list.
    pub(crate) fn subscribe_filters(&self) -> impl Iterator<Item = &[u8]> {
        allowed_filters(self.subscribe_allow.as_ref())
    }

    /// Whether both have the same entries in the same order.
    pub(crate) fn has_same_subjects(&self, other: &Self) -> bool {
        self.publish_filters().eq(other.publish_filters())
            && self.subscribe_filters().eq(other.subscribe_filters())
            && self.publish_deny.subjects().eq(other.publish_deny.subjects())
            && self.subscribe_deny.subjects().eq(other.subscribe_deny.subjects())
    }

    /// Returns the response limits, with defaults applied.
    pub fn responses(&self) -> Option<ResponseSpec> {
        self.responses
    }
}

fn allowed_filters(allow: Option<&Rules>) -> impl Iterator<Item = &[u8]> {
    allow.into_iter().flat_map(Rules::subjects).chain(allow.is_none().then_some(&b">"[..]))
}

#[cfg(test)]
mod tests;
