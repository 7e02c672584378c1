//! Carries message traces over role links and to the stream worker.

use crate::role_link::stream_input::Record;

/// Stream output for this account is a report: its watch is the trace ID, and its payload a JSON array of steps.
/// The top bit of an account is taken by the probe flag.
pub const REPORT_ACCOUNT: u32 = u32::MAX >> 1;
/// The start of every [`TraceControl`] line.
pub(crate) const CONTROL_PREFIX: &[u8] = b"TRACE";

/// Asks for one report about a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    /// Identifies the trace in the process that awaits the report.
    pub id: u64,
    /// Do not deliver or store the message.
    pub trace_only: bool,
    /// The trace is only for export as spans, so the message's headers stay as they are.
    pub is_passive: bool,
}

impl TraceContext {
    /// Returns the payload of a `TRACED_PUBLISH` record.
    pub fn attach(self, payload: &[u8]) -> Vec<u8> {
        [payload, &self.id.to_le_bytes(), &[self.trace_only.into()]].concat()
    }

    /// Splits a `TRACED_PUBLISH` record into its context and the message.
    pub fn detach(record: Record<'_>) -> Option<(Self, Record<'_>)> {
        let (payload, [id @ .., trace_only]) = record.payload.split_last_chunk::<9>()?;
        Some((
            Self { id: u64::from_le_bytes(*id), trace_only: *trace_only == 1, is_passive: false },
            Record { payload, ..record },
        ))
    }
}

/// A `CTL` line about a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TraceControl<'a> {
    /// The next message is traced.
    Announce(TraceContext),
    /// The answer, as a JSON array.
    Report { id: u64, steps: &'a [u8] },
}

impl<'a> TraceControl<'a> {
    pub(crate) fn parse(line: &'a [u8]) -> Option<Self> {
        let mut tokens = line.splitn(3, |&byte| byte == b' ');
        let (verb, id) = (tokens.next()?, std::str::from_utf8(tokens.next()?).ok()?.parse().ok()?);
        match (verb, tokens.next()?) {
            (b"TRACE", mode) => {
                Some(Self::Announce(TraceContext { id, trace_only: mode == b"1", is_passive: mode == b"2" }))
            }
            (b"TRACED", steps) => Some(Self::Report { id, steps }),
            _ => None,
        }
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        match self {
            Self::Announce(context) => {
                let mode = if context.is_passive { 2 } else { u8::from(context.trace_only) };
                format!("CTL TRACE {} {mode}\r\n", context.id).into()
            }
            Self::Report { id, steps } => [format!("CTL TRACED {id} ").as_bytes(), steps, b"\r\n"].concat(),
        }
    }
}
