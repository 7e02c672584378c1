//! Direct gets: messages as they are, without JSON around them, from any replica.

use super::effects::Effects;
use super::headers::{push_number, push_with};
use super::publish::push_origin;
use super::view::Wanted;
use super::Stream;
use crate::entry::Heard;
use crate::store::{Blocks, Filter};
use crate::times::parse_time;

/// Subjects that one request may have the last message of.
const SUBJECTS_MAX: usize = 1024;
/// What an answer may have in bytes when the request does not say.
const BYTES_MAX: u64 = 64 << 20;

/// Where an answer stands among others.
struct Place {
    pending: u64,
    last_seq: u64,
}

impl<B: Blocks> Stream<B> {
    pub(super) fn direct_get(&mut self, heard: &Heard<'_>, out: &mut Effects) {
        if heard.reply.is_empty() {
            return;
        }
        if let Err(status) =
            self.reading(|stream| stream.answer_get(heard, out)).unwrap_or(Err("500 Storage Unavailable"))
        {
            self.send_status(heard.reply, status, None, out);
        }
    }

    fn answer_get(&mut self, heard: &Heard<'_>, out: &mut Effects) -> Result<(), &'static str> {
        let subject = subject_of(heard.subject);
        let body = heard.payload.trim_ascii();
        if body.is_empty() && subject.is_empty() {
            return Err("408 Empty Request");
        }
        let wanted = match body {
            b"" => Wanted::default(),
            body => serde_json::from_slice(body).map_err(|_| "408 Malformed Request")?,
        };
        let kinds = check(&wanted)?;
        if !subject.is_empty() {
            if kinds > 0 || wanted.batch > 0 || !wanted.multi_last.is_empty() {
                return Err("408 Bad Request");
            }
            let seq = self.store.last_matching(subject);
            return self.send_found(seq, heard.reply, &wanted, out);
        }
        if !wanted.multi_last.is_empty() {
            return self.send_last(heard.reply, &wanted, out);
        }
        if kinds == 0 {
            return Err(if wanted.batch > 0 { "408 Bad Request" } else { "408 Empty Request" });
        }
        if wanted.batch > 0 {
            return self.send_batch(heard.reply, &wanted, out);
        }
        let seq = self.find(&wanted);
        self.send_found(seq, heard.reply, &wanted, out)
    }

    fn send_found(
        &mut self,
        seq: Option<u64>,
        to: &[u8],
        wanted: &Wanted,
        out: &mut Effects,
    ) -> Result<(), &'static str> {
        let size = seq.and_then(|seq| self.send_message(seq, to, wanted.no_hdr, None, out));
        size.map(|_| ()).ok_or("404 Message Not Found")
    }

    /// The last message of each subject, in the order of their sequences.
    fn send_last(&mut self, to: &[u8], wanted: &Wanted, out: &mut Effects) -> Result<(), &'static str> {
        let up_to = match (&wanted.up_to_time, wanted.up_to_seq) {
            (Some(time), _) => {
                let time_ns = parse_time(time).ok_or("408 Malformed Request")?;
                self.store.seq_at(time_ns).map_or(self.store.totals().last_seq, |seq| seq - 1)
            }
            (None, 0) => self.store.totals().last_seq,
            (None, seq) => seq,
        };
        let filter = Filter::new(wanted.multi_last.iter().map(String::as_bytes));
        let mut found = self.store.last_of_each(&filter, up_to);
        if found.len() > SUBJECTS_MAX {
            return Err("413 Too Many Results");
        }
        found.retain(|&seq| seq >= wanted.seq);
        if found.is_empty() {
            return Err("404 No Results");
        }
        let place = self.send_all(&found, found.len() as u64, to, wanted, out);
        self.send_status(to, "204 EOB", Some((place, Some(up_to))), out);
        Ok(())
    }

    /// Messages one after another.
    fn send_batch(&mut self, to: &[u8], wanted: &Wanted, out: &mut Effects) -> Result<(), &'static str> {
        let patterns = Some(wanted.next_by_subj.as_bytes()).filter(|pattern| !pattern.is_empty());
        let mut filter = Filter::new(patterns);
        let start = match &wanted.start_time {
            Some(time) => self.store.seq_at(parse_time(time).ok_or("408 Malformed Request")?),
            None => Some(wanted.seq),
        };
        let start = start.ok_or("404 Message Not Found")?;
        let total = self.store.count(&mut filter, start);
        let mut found = Vec::new();
        let mut next = self.store.next(&mut filter, start);
        while let Some(seq) = next.filter(|_| (found.len() as u64) < wanted.batch) {
            found.push(seq);
            next = self.store.next(&mut filter, seq + 1);
        }
        if found.is_empty() {
            return Err("404 Message Not Found");
        }
        let place = self.send_all(&found, total, to, wanted, out);
        self.send_status(to, "204 EOB", Some((place, None)), out);
        Ok(())
    }

    /// Sends as many of these as batch and bytes allow; says where it stopped.
    fn send_all(&mut self, found: &[u64], total: u64, to: &[u8], wanted: &Wanted, out: &mut Effects) -> Place {
        let mut place = Place { pending: total, last_seq: 0 };
        let mut left = if wanted.max_bytes > 0 { wanted.max_bytes } else { BYTES_MAX };
        let most = if wanted.batch > 0 { wanted.batch as usize } else { found.len() };
        for &seq in found.iter().take(most) {
            place.pending = place.pending.saturating_sub(1);
            let size = self.send_message(seq, to, wanted.no_hdr, Some(&place), out).unwrap_or(0);
            place.last_seq = seq;
            if size >= left {
                break;
            }
            left -= size;
        }
        place
    }

    fn send_message(
        &mut self,
        seq: u64,
        to: &[u8],
        bare: bool,
        place: Option<&Place>,
        out: &mut Effects,
    ) -> Option<u64> {
        let address = self.address();
        let message = self.store.message(seq)?;
        let mut sending = out.sending(address);
        sending.subject(|out| out.extend_from_slice(to));
        if !bare {
            sending.headers(|out| {
                push_with(out, message.headers, |out| {
                    push_origin(out, &self.config.name, &message);
                    if let Some(place) = place {
                        push_number(out, "Nats-Num-Pending", place.pending);
                        push_number(out, "Nats-Last-Sequence", place.last_seq);
                    }
                });
            });
        }
        sending.payload(|out| out.extend_from_slice(message.payload));
        Some((message.headers.len() + message.payload.len()) as u64)
    }

    fn send_status(&self, to: &[u8], status: &str, place: Option<(Place, Option<u64>)>, out: &mut Effects) {
        let mut sending = out.sending(self.address());
        sending.subject(|out| out.extend_from_slice(to));
        sending.headers(|out| {
            out.extend_from_slice(b"NATS/1.0 ");
            out.extend_from_slice(status.as_bytes());
            out.extend_from_slice(b"\r\n");
            if let Some((place, up_to)) = place {
                push_number(out, "Nats-Num-Pending", place.pending);
                push_number(out, "Nats-Last-Sequence", place.last_seq);
                if let Some(up_to) = up_to {
                    push_number(out, "Nats-UpTo-Sequence", up_to);
                }
            }
            out.extend_from_slice(b"\r\n");
        });
    }
}

/// What stands behind the stream's name in `$JS.API.DIRECT.GET.<stream>.<subject>`.
fn subject_of(subject: &[u8]) -> &[u8] {
    let mark = b"DIRECT.GET.";
    let start =
        subject.windows(mark.len()).position(|window| window == mark).map_or(subject.len(), |at| at + mark.len());
    let rest = subject.get(start..).unwrap_or(&[]);
    let dot = memchr::memchr(b'.', rest).map_or(rest.len(), |dot| dot + 1);
    rest.get(dot..).unwrap_or(&[])
}

/// Fields that exclude each other; gives how many selectors there are.
fn check(wanted: &Wanted) -> Result<usize, &'static str> {
    let (by_seq, by_time) = (wanted.seq > 0, wanted.start_time.is_some());
    let (by_last, by_next) = (!wanted.last_by_subj.is_empty(), !wanted.next_by_subj.is_empty());
    let multi = !wanted.multi_last.is_empty();
    let bad = (by_seq && (by_last || by_time))
        || (by_time && by_last)
        || (by_last && (by_next || wanted.batch > 0 || multi))
        || (by_next && multi)
        || (wanted.up_to_seq > 0 && wanted.up_to_time.is_some());
    if bad {
        return Err("408 Bad Request");
    }
    Ok([by_seq, by_time, by_last, by_next].into_iter().filter(|&by| by).count())
}
