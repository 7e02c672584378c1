//! Finds the consumer that an inbound message addresses, passes the message on and wakes the consumer.

use natsfleet_core::protocol::hold::{held_consumer, HoldMessage};
use natsfleet_core::subjects::permissions::ReadScope;
use natsfleet_core::subjects::reserved::WITHHELD;

use super::ack::{AckAddress, AckSubject};
use super::pull::meets_api_level;
use super::takeover::{await_inherited_inbox, NO_CONSUMER, ORPHANS};
use super::{status, ConsumerContext, Consumers};
use crate::api::StreamSetup;
use crate::encoding::binary::Reader;
use crate::entry::InboundMessage;
use crate::store::BlockStorage;

impl Consumers {
    /// Handles a run of messages on ack subjects. Those that follow one for the same consumer need no search for it.
    pub(crate) fn handle_acks<'a, B: BlockStorage>(
        &mut self,
        messages: impl Iterator<Item = InboundMessage<'a>>,
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        let mut names: &[u8] = &[];
        let mut addressed = None;
        for message in messages {
            if held_consumer(message.subject).is_some() {
                self.handle_hold(&message, ctx);
                continue;
            }
            let Some(ack) = AckSubject::parse(message.subject) else { continue };
            if ack.names != names {
                names = ack.names;
                addressed = AckAddress::parse(names).and_then(|address| self.find_addressed(address, ctx.setup));
                if let Some(number) = addressed {
                    self.wake(number);
                }
            }
            let Some(consumer) = addressed.and_then(|number| self.list.get_mut(number)) else { continue };
            // Only the routers of an account that restricts reads return deliveries.
            if message.payload != WITHHELD || ReadScope::find(message.headers).is_none() {
                consumer.handle_ack(&ack, &message, ctx);
            } else if let Some(delivered) = ctx.recent_deliveries.take_returned(consumer.number, ack.seq) {
                consumer.handle_undelivered(delivered, ctx.now_ns);
            }
        }
    }

    /// Returns the number of the consumer that an ack or hold is for. The subscription `$JS.ACK.<stream>.<consumer>.>`
    /// also matches the long form if its domain is the name of the stream, and a right to that subject must not extend
    /// to other consumers.
    fn find_addressed(&mut self, address: AckAddress<'_>, setup: &StreamSetup) -> Option<u32> {
        let name = setup.name.as_bytes();
        if address.stream != name {
            return None;
        }
        if let Some((_, account)) = address.qualifiers.filter(|&(domain, _)| domain == name) {
            let own_domain = if setup.domain.is_empty() { "_" } else { &setup.domain };
            if own_domain != setup.name || self.by_name(account).is_some() {
                return None;
            }
        }
        self.by_name(address.consumer).map(|consumer| consumer.number)
    }

    #[cold]
    fn handle_hold<B: BlockStorage>(&mut self, message: &InboundMessage<'_>, ctx: &mut ConsumerContext<'_, B>) {
        let Some(address) = AckAddress::of_hold(message.subject) else { return };
        let Some(hold) = HoldMessage::parse(message.payload) else { return };
        let Some(number) = self.find_addressed(address, ctx.setup) else { return };
        if let Some(consumer) = self.get_mut(number) {
            consumer.handle_hold(hold, ctx.recent_deliveries, ctx.now_ns);
            self.wake(number);
        }
    }

    pub(crate) fn handle_pull<B: BlockStorage>(
        &mut self,
        message: &InboundMessage<'_>,
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        let name = pull_consumer_name(message.subject);
        let is_noting = self.succession.noting_term().is_some();
        if let Some(consumer) = self.by_name(name) {
            if !meets_api_level(message.headers) && !consumer.config.is_push() && !message.reply.is_empty() {
                return status::send(ctx.out, ctx.setup.account, message.reply, "412 Required Api Level", None);
            }
            let waiting = consumer.leader.waiting.len();
            consumer.handle_pull(message.payload, message, ctx);
            if is_noting && consumer.leader.waiting.len() > waiting {
                consumer.remember_puller(message.reply, ctx.now_ns);
            }
            let number = consumer.number;
            self.wake(number);
        }
    }

    pub(crate) fn handle_flow_control<B: BlockStorage>(
        &mut self,
        message: &InboundMessage<'_>,
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        let name = message.subject.rsplit(|&byte| byte == b'.').nth(1).unwrap_or(&[]);
        if let Some(consumer) = self.by_name(name) {
            consumer.handle_flow_control(message, ctx);
            let number = consumer.number;
            self.wake(number);
        }
    }

    pub(crate) fn handle_undelivered<B: BlockStorage>(
        &mut self,
        message: &InboundMessage<'_>,
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        let watch = Reader(message.payload).u64().unwrap_or(0);
        let Some(delivered) = ctx.recent_deliveries.find(watch as u32) else { return };
        if let Some(consumer) = self.get_mut(delivered.consumer) {
            consumer.handle_undelivered(delivered, ctx.now_ns);
            self.wake(delivered.consumer);
        }
    }

    pub(crate) fn handle_inbox_gone<B: BlockStorage>(
        &mut self,
        message: &InboundMessage<'_>,
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        let mut rest = Reader(message.payload);
        let number = rest.u64().unwrap_or(0) as u32;
        let is_back = rest.u8() == Some(1);
        if number == ORPHANS {
            await_inherited_inbox(message.subject, ctx.setup, ctx.out);
        } else if number == NO_CONSUMER && is_back {
            self.succession.on_inbox_present(message.subject, ctx.setup.account, ctx.out);
        } else if let Some(consumer) = self.get_mut(number) {
            match is_back {
                true => consumer.leader.waiting.restore(message.subject, ctx.now_ns),
                false => consumer.handle_inbox_gone(message.subject, ctx.now_ns),
            }
            self.wake(number);
        }
    }

    pub(crate) fn handle_interest<B: BlockStorage>(
        &mut self,
        message: &InboundMessage<'_>,
        is_leader: bool,
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        let mut rest = Reader(message.payload);
        let (Some(watch), Some(has_interest)) = (rest.u64(), rest.u8()) else { return };
        if let Some(consumer) = self.get_mut(watch as u32) {
            consumer.set_push_bound(has_interest != 0, ctx.now_ns);
            if is_leader {
                self.wake(watch as u32);
            }
        }
    }
}

/// Returns the consumer name, the last token of a pull subject.
fn pull_consumer_name(subject: &[u8]) -> &[u8] {
    subject.rsplit(|&byte| byte == b'.').next().unwrap_or(&[])
}
