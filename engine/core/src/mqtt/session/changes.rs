//! SUBSCRIBE and UNSUBSCRIBE. The control plane stores the change before the session applies and acknowledges it.

use crate::mqtt::codec::encode::{filter_ack, SUBACK, UNSUBACK};
use crate::mqtt::codec::{reason, Subscribe, SubscriptionOptions};
use crate::mqtt::endpoint::Receiver;
use crate::mqtt::session::host::Host;
use crate::mqtt::session::retained::RetainedReads;
use crate::mqtt::session::subscriptions::{weight, Subscriptions};
use crate::mqtt::topic::Filter;
use crate::mqtt::{Grant, MqttEvent, RequestedSubscription};
use crate::subjects::subject;

/// Limit on the NATS subscriptions behind one session, whatever `max_subscriptions` is.
const SUBSCRIPTIONS_MAX: usize = 30_000;

/// The limits that apply to a connection's subscriptions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SubscriptionLimits {
    pub count: usize,
    /// 0 means no limit.
    pub tokens: usize,
    pub subject_bytes: usize,
}

#[derive(Debug)]
pub(super) struct Accepted {
    text: Box<[u8]>,
    filter: Filter,
    receiver: Receiver,
}

/// A packet that has not been acknowledged, with its identifier.
#[derive(Debug)]
pub(super) enum Change {
    /// Each filter, or the reason code of its refusal.
    Subscribe(u16, Vec<Result<Accepted, u8>>),
    Unsubscribe(u16, Vec<Box<[u8]>>),
}

impl Change {
    pub fn subscribe(
        host: &mut impl Host,
        packet: &Subscribe<'_>,
        limits: SubscriptionLimits,
        subscriptions: &Subscriptions,
    ) -> Self {
        let mut total = subscriptions.total_weight();
        let check = |&(text, options): &(&[u8], SubscriptionOptions)| {
            let filter = Filter::parse(text).map_err(|error| {
                host.report_drop(&format!("a subscription to {:?}: {error}", String::from_utf8_lossy(text)));
                reason::TOPIC_FILTER_INVALID
            })?;
            let (subject, group) = (filter.subject(), filter.group());
            let has_too_many_tokens = limits.tokens > 0 && subject::tokens(subject).count() > limits.tokens;
            if !host.may_subscribe(subject, group) || has_too_many_tokens {
                host.report_violation(subject, group);
                return Err(reason::NOT_AUTHORIZED);
            }
            // A shared consumer may deliver a message to a second member, which QoS 2 forbids.
            let qos_max = if group.is_some() || host.settings().downgrade_qos2_subscribe { 1 } else { 2 };
            let receiver = Receiver::new(&filter, options.with_qos_max(qos_max), packet.identifier);
            let next_total = (total + weight(&filter, receiver)).saturating_sub(subscriptions.weight_of(text));
            if next_total > limits.count.min(SUBSCRIPTIONS_MAX) || subject.len() + text.len() > 2 * limits.subject_bytes
            {
                host.report_drop("a subscription above max_subscriptions or max_control_line, or at low memory");
                return Err(reason::QUOTA_EXCEEDED);
            }
            total = next_total;
            Ok(Accepted { text: text.into(), filter, receiver })
        };
        Self::Subscribe(packet.id, packet.filters.iter().map(check).collect())
    }

    pub fn event(&self) -> MqttEvent {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let requested = |accepted: &Accepted| RequestedSubscription {
            filter: text(&accepted.text),
            options: accepted.receiver.options.0,
            identifier: accepted.receiver.identifier,
            subjects: accepted.filter.subjects().map(text).collect(),
            is_shared: accepted.filter.group().is_some(),
        };
        match self {
            Self::Subscribe(_, filters) => {
                MqttEvent::SubscribeReceived { subscriptions: filters.iter().flatten().map(requested).collect() }
            }
            Self::Unsubscribe(_, filters) => {
                MqttEvent::UnsubscribeReceived { filters: filters.iter().map(|filter| text(filter)).collect() }
            }
        }
    }

    /// Applies and acknowledges the change. `grants` has an entry for each filter of a `Subscribe` event.
    pub fn apply(
        self,
        host: &mut impl Host,
        grants: &[Option<Grant>],
        subscriptions: &mut Subscriptions,
        retained: &mut RetainedReads,
    ) {
        let mut grants = grants.iter();
        let (first, id, codes): (_, _, Vec<u8>) = match self {
            Self::Subscribe(id, filters) => {
                let add = |accepted: Result<Accepted, u8>| {
                    let Accepted { text, filter, receiver } = accepted?;
                    let grant = grants.next().and_then(Option::as_ref).ok_or(reason::QUOTA_EXCEEDED)?;
                    if filter.group().is_none() && receiver.options.sends_retained(subscriptions.weight_of(&text) == 0)
                    {
                        filter.subjects().for_each(|subject| retained.push(grant.number, subject));
                    }
                    subscriptions.insert(host, &text, filter, receiver, grant);
                    Ok(receiver.options.qos())
                };
                (SUBACK, id, filters.into_iter().map(add).map(|code| code.unwrap_or_else(|code: u8| code)).collect())
            }
            Self::Unsubscribe(id, filters) => {
                let code = |existed| if existed { reason::SUCCESS } else { reason::NO_SUBSCRIPTION_EXISTED };
                (UNSUBACK, id, filters.iter().map(|text| code(subscriptions.remove(host, text))).collect())
            }
        };
        host.send(&filter_ack(host.format().version, first, id, &codes));
    }
}
