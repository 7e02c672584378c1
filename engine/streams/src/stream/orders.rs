//! Orders of the control plane. They go through the log, so every replica carries them out at the same point.

use serde::Deserialize;
use serde_json::{json, Value};

use crate::error_codes::ErrorCode;
use super::archive::EndBatch;
use super::config::{Storage, StreamConfig};
use super::copies::Follow;
use super::effects::{Effects, Refusal};
use super::rules::Rules;
use super::Stream;
use crate::consumer::{Consumer, ConsumerConfig, ConsumerState, Tools};
use crate::entry::{push_record, Kind, Reader};
use crate::store::Blocks;
use crate::times::{parse_time, time_text};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Order {
    Update(Box<StreamConfig>),
    Purge(Purge),
    DeleteMessage(DeleteMessage),
    CreateConsumer(Box<CreateConsumer>),
    DeleteConsumer(Named),
    Pause(Pause),
    Reset(Reset),
    Unpin(Unpin),
    Follow(Follow),
    EndBatch(EndBatch),
    SetState(SetState),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SetState {
    name: String,
    state: ConsumerState,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Purge {
    seq: u64,
    filter: String,
    keep: u64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct DeleteMessage {
    seq: u64,
    #[serde(default)]
    no_erase: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CreateConsumer {
    name: String,
    config: ConsumerConfig,
    #[serde(default)]
    created: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Named {
    name: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Pause {
    name: String,
    #[serde(default)]
    pause_until: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Reset {
    name: String,
    #[serde(default)]
    seq: u64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Unpin {
    name: String,
    group: String,
}

type Answer = Result<Value, Refusal>;

fn no_consumer() -> Refusal {
    Refusal::from(ErrorCode::ConsumerNotFound)
}

impl<B: Blocks> Stream<B> {
    /// Takes an order of the control plane, a JSON object with one member:
    ///
    /// | order | value | answer |
    /// |---|---|---|
    /// | `update` | the whole configuration | what `info` has |
    /// | `purge` | `{seq, filter, keep}` | `{"purged": n}` |
    /// | `delete_message` | `{seq, no_erase}` | `{"success": true}` |
    /// | `create_consumer` | `{name, config, created}`; an existing one is updated | what `consumer` has |
    /// | `delete_consumer` | `{name}` | `{"success": true}` |
    /// | `pause` | `{name, pause_until}` | `{paused, pause_until, pause_remaining}` |
    /// | `reset` | `{name, seq}` | what `consumer` has, and `reset_seq` |
    /// | `set_state` | `{name, state}`: a consumer's position from a backup | `{}` |
    /// | `end_batch` | `{remove, sources}`, after restored messages | `{last_seq, messages}` |
    /// | `unpin` | `{name, group}` | `{}` |
    /// | `follow` | `{source, deliver, identity}`: messages on this subject are of that source | `{}` |
    ///
    /// The answer comes under `ticket` in [`Effects::answers`], now or when the order has been applied; only the process
    /// that took the order answers.
    pub fn order(&mut self, text: &str, ticket: u64, now_ns: i64, out: &mut Effects) {
        match serde_json::from_str(text) {
            Err(error) => out.answers.push((ticket, Err(Refusal::new(ErrorCode::InvalidJson, format!("invalid JSON: {error}"))))),
            Ok(Order::Unpin(unpin)) => {
                let answer = self.unpin(&unpin, now_ns, out);
                out.answers.push((ticket, answer.map(|answer| answer.to_string())));
            }
            Ok(Order::Follow(follow)) => {
                let answer = self.follow(follow);
                out.answers.push((ticket, Ok(answer.to_string())));
            }
            Ok(_) => push_record(&mut out.propose, Kind::Order, |body| {
                body.extend_from_slice(&self.setup.origin.to_le_bytes());
                body.extend_from_slice(&ticket.to_le_bytes());
                body.extend_from_slice(text.as_bytes());
            }),
        }
    }

    pub(super) fn apply_order(&mut self, mut rest: Reader<'_>, out: &mut Effects) {
        let (Some(origin), Some(ticket)) = (rest.u64(), rest.u64()) else { return };
        let Ok(order) = serde_json::from_slice(rest.0) else { return };
        let answer = match order {
            Order::Update(config) => self.update(*config, out),
            Order::Purge(purge) => self.order_purge(&purge, out),
            Order::DeleteMessage(delete) => self.delete_message(&delete, out),
            Order::CreateConsumer(create) => self.create_consumer(*create, out),
            Order::DeleteConsumer(Named { name }) => self.delete_consumer(&name, out),
            Order::Pause(pause) => self.pause(&pause),
            Order::Reset(reset) => self.reset(&reset, out),
            Order::EndBatch(batch) => Ok(self.end_batch(&batch, out)),
            Order::SetState(order) => self.set_state(&order, out),
            Order::Unpin(_) | Order::Follow(_) => return,
        };
        if origin == self.setup.origin {
            out.answers.push((ticket, answer.map(|answer| answer.to_string())));
        }
    }

    fn update(&mut self, config: StreamConfig, out: &mut Effects) -> Answer {
        let retention = std::mem::replace(&mut self.config, config).retention;
        self.rules = Rules::of(&self.config, &self.setup.domain);
        (self.oldest, self.spared_to) = ((0, 0), 0);
        if !self.config.allow_atomic {
            self.batches.clear();
        }
        if !self.config.allow_batched {
            self.flows.clear();
        }
        self.enforce_per_subject(out);
        self.enforce_totals(out);
        self.expire(out);
        if retention != self.config.retention {
            self.release_from(0, out);
        }
        Ok(self.info(&super::view::Info::default()))
    }

    fn order_purge(&mut self, purge: &Purge, out: &mut Effects) -> Answer {
        if self.config.sealed {
            return Err(ErrorCode::StreamSealed.into());
        }
        if self.config.deny_purge {
            return Err(ErrorCode::PurgeDenied.into());
        }
        if purge.seq > 0 && purge.keep > 0 {
            return Err(ErrorCode::BadRequest.into());
        }
        Ok(json!({"purged": self.purge(&purge.filter, purge.seq, purge.keep, out)}))
    }

    fn delete_message(&mut self, delete: &DeleteMessage, out: &mut Effects) -> Answer {
        let (seq, totals) = (delete.seq, self.store.totals());
        if self.config.sealed {
            return Err(ErrorCode::StreamSealed.into());
        }
        if self.config.deny_delete {
            return Err(Refusal::new(ErrorCode::MessageDeleteFailed, "message delete not permitted"));
        }
        // Clients know these numbers: they differ with the storage.
        if self.config.storage == Storage::File && seq > totals.last_seq {
            return Err(Refusal::new(ErrorCode::MessageDeleteFailed, "stream store EOF"));
        }
        if self.config.storage == Storage::File && seq < totals.first_seq {
            return Err(Refusal::new(ErrorCode::MessageDeleteFailed, "no message found"));
        }
        let deleted = if delete.no_erase { self.delete(seq, out) } else { self.erase(seq, out) };
        match deleted {
            true => Ok(json!({"success": true})),
            false => Err(Refusal::new(ErrorCode::SequenceNotFound, format!("sequence {seq} not found"))),
        }
    }

    fn create_consumer(&mut self, create: CreateConsumer, out: &mut Effects) -> Answer {
        let CreateConsumer { name, config, created } = create;
        let known = self.consumers.named(name.as_bytes()).map(|consumer| (consumer.number, consumer.first_needed()));
        let number = match known {
            Some((number, first)) => {
                self.consumers.change(number, |consumer| consumer.update(config));
                self.release_from(first, out);
                number
            }
            None => {
                let number = self.consumers.next_number();
                let created = if created.is_empty() { time_text(self.time_ns) } else { created };
                let consumer = Consumer::new((number, name, created), config, &mut self.store, &self.setup);
                self.consumers.add(consumer);
                self.consumers.lead_one(number, self.leads, &self.setup, self.time_ns);
                number
            }
        };
        self.view_of(number, self.time_ns, out)
    }

    fn view_of(&mut self, number: u32, now_ns: i64, out: &mut Effects) -> Answer {
        let (consumers, mut tools) = self.tools(now_ns, out);
        let consumer = consumers.get_mut(number).ok_or_else(no_consumer)?;
        Ok(consumer.view(&mut tools))
    }

    fn delete_consumer(&mut self, name: &str, out: &mut Effects) -> Answer {
        let mut consumer = self.consumers.remove(name).ok_or_else(no_consumer)?;
        consumer.dismiss("409 Consumer Deleted", self.setup.account, out);
        self.release_from(consumer.first_needed(), out);
        Ok(json!({"success": true}))
    }

    fn pause(&mut self, pause: &Pause) -> Answer {
        let consumer = self.consumers.named(pause.name.as_bytes()).ok_or_else(no_consumer)?;
        let until_ns = parse_time(&pause.pause_until).unwrap_or(i64::MIN);
        consumer.pause(until_ns, self.time_ns);
        let (number, paused) = (consumer.number, consumer.is_paused(self.time_ns));
        self.consumers.wake(number);
        let until = time_text(until_ns);
        Ok(match paused {
            true => json!({"paused": true, "pause_until": until, "pause_remaining": until_ns - self.time_ns}),
            false => json!({"paused": false, "pause_until": until}),
        })
    }

    fn reset(&mut self, reset: &Reset, out: &mut Effects) -> Answer {
        let consumer = self.consumers.named(reset.name.as_bytes()).ok_or_else(no_consumer)?;
        let (number, floor, first) = (consumer.number, consumer.floor(), consumer.first_needed());
        if reset.seq > 0 {
            let refuse = |why: &str| Err(Refusal::new(ErrorCode::ResetInvalid, format!("invalid reset: {why}")));
            use crate::consumer::DeliverPolicy::{All, ByStartSequence, ByStartTime};
            match consumer.config.deliver_policy {
                All => {}
                ByStartSequence if reset.seq < consumer.config.opt_start_seq => return refuse("below start seq"),
                ByStartSequence => {}
                ByStartTime => {
                    let start = parse_time(&consumer.config.opt_start_time).unwrap_or(i64::MIN);
                    if self.store.seq_at(start).is_some_and(|first| reset.seq < first) {
                        return refuse("below start time");
                    }
                }
                _ => return refuse("not allowed"),
            }
        }
        let before = if reset.seq > 0 { reset.seq - 1 } else { floor };
        self.consumers.change(number, |consumer| consumer.reset(before));
        self.release_from(first, out);
        let mut view = self.view_of(number, self.time_ns, out)?;
        if let Some(members) = view.as_object_mut() {
            members.insert("reset_seq".to_string(), (before + 1).into());
        }
        Ok(view)
    }

    fn set_state(&mut self, order: &SetState, out: &mut Effects) -> Answer {
        let consumer = self.consumers.named(order.name.as_bytes()).ok_or_else(no_consumer)?;
        let (number, first) = (consumer.number, consumer.first_needed());
        self.consumers.change(number, |consumer| consumer.set_state(&order.state, &self.store, self.time_ns));
        self.consumers.find_refiltered(&self.store);
        self.release_from(first, out);
        Ok(json!({}))
    }

    fn unpin(&mut self, unpin: &Unpin, now_ns: i64, out: &mut Effects) -> Answer {
        let (consumers, mut tools): (_, Tools<'_, B>) = self.tools(now_ns, out);
        let consumer = consumers.named(unpin.name.as_bytes()).ok_or_else(no_consumer)?;
        if !consumer.config.priority_groups.contains(&unpin.group) {
            let text = "Provided priority group does not exist for this consumer";
            return Err(Refusal::new(ErrorCode::PriorityGroupUnknown, text));
        }
        consumer.unpin(&unpin.group, "admin", &mut tools);
        let number = consumer.number;
        consumers.wake(number);
        Ok(json!({}))
    }
}
