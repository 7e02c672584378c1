//! Fast batches: messages that are stored as they come, and acknowledged a few at a time.
//!
//! The reply subject says everything: `<prefix>.<batch>.<flow>.<gap>.<number>.<what>.$FI`. Answers go to the subject of the message
//! that they answer. The publisher is told after how many messages the next answer comes.

use crate::error_codes::ErrorCode;
use super::effects::Effects;
use super::headers::Wishes;
use super::publish::{Admission, Earlier, Taken};
use super::{Refusal, Stream};
use crate::entry::{push_string, Heard, Reader};
use crate::store::Blocks;

const MARK: &[u8] = b".$FI";
/// Messages between two answers, when the publisher names no number, and at most.
const EVERY: u64 = 10;
const EVERY_MAX: u64 = 500;
/// Batches of one stream at once.
const FLOWS_MAX: usize = 1000;
const ID_BYTES_MAX: usize = 64;
/// A batch without a new message for so long is forgotten.
const IDLE_NS: i64 = 10_000_000_000;

/// A batch on its way.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Flow {
    /// The last message that came, and the one to answer next.
    number: u64,
    answer_at: u64,
    /// Messages between two answers: as it is, and as the publisher wants it.
    every: u64,
    wanted: u64,
    /// How many were stored, and the sequence of the last one.
    count: u64,
    last_seq: u64,
    pub(super) heard_ns: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Start,
    Append,
    Commit,
    End,
    Ping,
}

/// What a reply subject says.
#[derive(Debug, PartialEq, Eq)]
struct Part<'a> {
    id: &'a [u8],
    every: u64,
    /// A message that is missing ends the batch.
    strict: bool,
    number: u64,
    step: Step,
}

fn part(reply: &[u8]) -> Option<Part<'_>> {
    let mut tokens = reply.strip_suffix(MARK)?.rsplit(|&byte| byte == b'.');
    let step = match tokens.next()? {
        b"0" => Step::Start,
        b"1" => Step::Append,
        b"2" => Step::Commit,
        b"3" => Step::End,
        b"4" => Step::Ping,
        _ => return None,
    };
    let number = std::str::from_utf8(tokens.next()?).ok()?.parse().ok()?;
    let strict = match tokens.next()? {
        b"fail" => true,
        b"ok" => false,
        _ => return None,
    };
    let every = std::str::from_utf8(tokens.next()?).ok().and_then(|every| every.parse::<u16>().ok());
    let every = every.filter(|&every| every > 0).map_or(EVERY, u64::from);
    let id = tokens.next()?;
    tokens.next()?;
    Some(Part { id, every, strict, number, step })
}

fn ack(number: u64, every: u64) -> String {
    format!(r#"{{"type":"ack","seq":{number},"msgs":{every}}}"#)
}

/// Does the message belong to a fast batch?
#[inline]
pub(super) fn is_part(reply: &[u8]) -> bool {
    reply.ends_with(MARK)
}

impl<B: Blocks> Stream<B> {
    /// Takes a message of a fast batch, and answers when it is time.
    pub(super) fn take_into_flow(
        &mut self,
        heard: &Heard<'_>,
        wishes: &Wishes<'_>,
        out: &mut Effects,
    ) -> Result<Taken, Refusal> {
        if !self.config.allow_batched {
            return Err(ErrorCode::BatchDisabled.into());
        }
        let Some(part) = part(heard.reply) else { return Err(ErrorCode::BatchPatternInvalid.into()) };
        if part.id.is_empty() || part.id.len() > ID_BYTES_MAX {
            return Err(ErrorCode::BatchIdInvalid.into());
        }
        let known = self.flows.get(part.id).copied();
        let starts = known.is_none() || (part.step == Step::Start && part.number == 1);
        if starts && (part.number != 1 || part.step == Step::Ping) {
            return Err(ErrorCode::BatchIdUnknown.into());
        }
        if known.is_none() && self.flows.len() >= FLOWS_MAX {
            return Err(ErrorCode::BatchTooManyInflight.into());
        }
        let mut flow = known.filter(|_| !starts).unwrap_or_default();
        if starts {
            flow.wanted = part.every.min(EVERY_MAX);
            flow.every = if self.flows.is_empty() { flow.wanted } else { 1 };
            flow.answer_at = flow.every;
        }
        flow.heard_ns = self.time_ns;
        if part.step == Step::Ping {
            self.answer(heard, &ack(flow.number, flow.every), out);
            self.flows.insert(part.id.to_vec(), flow);
            return Ok(Taken::Answered);
        }
        let mut ends = matches!(part.step, Step::Commit | Step::End);
        let missing = part.number > flow.number + 1;
        if missing {
            let (expected, number) = (flow.number + 1, part.number);
            self.answer(heard, &format!(r#"{{"type":"gap","last_seq":{expected},"seq":{number}}}"#), out);
            ends |= part.strict;
        }
        let stores = part.number > flow.number && part.step != Step::End && !(missing && part.strict);
        if stores {
            match self.admit(heard, wishes, &Earlier::default()) {
                Ok(Admission::Taken(terms)) => {
                    flow.last_seq = self.store_as(heard, &terms, out);
                    flow.count += 1;
                }
                Ok(Admission::Duplicate(_)) => {}
                Err(Refusal { code, err_code, description }) => {
                    let (number, text) = (part.number, serde_json::to_string(&description).unwrap_or_default());
                    let error = format!(r#"{{"code":{code},"err_code":{err_code},"description":{text}}}"#);
                    self.answer(heard, &format!(r#"{{"type":"err","seq":{number},"error":{error}}}"#), out);
                }
            }
        }
        flow.number = flow.number.max(part.number);
        if ends {
            self.flows.remove(part.id);
            return Ok(Taken::Flowed(flow.last_seq, flow.count, String::from_utf8_lossy(part.id).into_owned()));
        }
        if starts {
            self.answer(heard, &ack(0, flow.every), out);
        }
        if flow.number >= flow.answer_at {
            if self.flows.len() <= 1 {
                flow.every = (flow.every * 2).min(flow.wanted);
            }
            flow.answer_at = flow.number + flow.every;
            self.answer(heard, &ack(flow.number, flow.every), out);
        }
        self.flows.insert(part.id.to_vec(), flow);
        Ok(Taken::Answered)
    }

    fn answer(&self, heard: &Heard<'_>, answer: &str, out: &mut Effects) {
        if self.leads && !self.config.no_ack {
            out.send(self.address(), heard.reply, b"", b"", answer.as_bytes());
        }
    }

    pub(super) fn expire_flows(&mut self) {
        if !self.flows.is_empty() {
            let now_ns = self.time_ns;
            self.flows.retain(|_, flow| flow.heard_ns + IDLE_NS > now_ns);
        }
    }

    pub(super) fn save_flows(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.flows.len() as u32).to_le_bytes());
        for (id, flow) in &self.flows {
            push_string(out, id);
            let Flow { number, answer_at, every, wanted, count, last_seq, heard_ns } = *flow;
            for part in [number, answer_at, every, wanted, count, last_seq, heard_ns as u64] {
                out.extend_from_slice(&part.to_le_bytes());
            }
        }
    }

    pub(super) fn restore_flows(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u32()? {
            let id = rest.string()?.to_vec();
            let (number, answer_at, every) = (rest.u64()?, rest.u64()?, rest.u64()?);
            let (wanted, count, last_seq) = (rest.u64()?, rest.u64()?, rest.u64()?);
            let heard_ns = rest.i64()?;
            self.flows.insert(id, Flow { number, answer_at, every, wanted, count, last_seq, heard_ns });
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Entry;
    use crate::stream::tests::Bench;
    use serde_json::json;

    #[test]
    fn reply_subjects_say_everything() {
        let want = Part { id: b"b", every: 20, strict: true, number: 3, step: Step::Append };
        assert_eq!(part(b"_INBOX.x.b.20.fail.3.1.$FI"), Some(want));
        assert_eq!(part(b"_INBOX.x.b.0.ok.3.1.$FI").map(|part| part.every), Some(EVERY));
        for bad in ["$FI", "b.20.fail.3.1.$FI", "x.b.20.what.3.1.$FI", "x.b.20.ok.3.9.$FI", "x.b.20.ok.x.1.$FI"] {
            assert_eq!(part(bad.as_bytes()), None, "{bad}");
        }
    }

    /// Publishes a message of a batch; gives the answers to it.
    fn send(bench: &mut Bench, part: &str) -> Vec<String> {
        let reply = format!("in.b.{part}.$FI");
        let mut run = Vec::new();
        Heard { subject: b"a.1", reply: reply.as_bytes(), payload: b"x", ..Heard::default() }.write(&mut run);
        let mut entry = Entry::new(bench.now_ns);
        entry.publishes(&run);
        bench.commit(entry);
        bench.sent().into_iter().map(|message| message.3).collect()
    }

    #[test]
    fn a_fast_batch_is_answered_now_and_then() {
        let mut bench = Bench::new(json!({"allow_batched": true}));
        assert_eq!(send(&mut bench, "2.fail.1.0"), [r#"{"type":"ack","seq":0,"msgs":2}"#]);
        assert_eq!(send(&mut bench, "2.fail.2.1"), [r#"{"type":"ack","seq":2,"msgs":2}"#]);
        assert!(send(&mut bench, "2.fail.3.1").is_empty());
        assert_eq!(send(&mut bench, "2.fail.4.2"), [r#"{"stream":"S","seq":4,"batch":"b","count":4}"#]);
        assert!(send(&mut bench, "2.fail.5.1")[0].contains("10208"));
        send(&mut bench, "2.fail.1.0");
        let gap = send(&mut bench, "2.fail.3.1");
        assert_eq!(gap[0], r#"{"type":"gap","last_seq":2,"seq":3}"#);
        assert_eq!(gap[1], r#"{"stream":"S","seq":5,"batch":"b","count":1}"#);
        assert_eq!(bench.stored().len(), 5);
    }
}
