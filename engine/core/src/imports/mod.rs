//! Compiled stream and service imports.
//!
//! A stream import adds the importer's subscriptions to the exporter's interest. A service import forwards requests to
//! the exporter. The control plane has already checked imports against exports and for cycles, so the engine does not
//! represent exports.

mod fast_batch;
mod latency;
mod leafnode_requests;
mod remote_requests;
mod request_info;
mod responses;

use std::fmt;

pub use fast_batch::imported_batch_reply;
pub(crate) use fast_batch::{headers_for_stream, push_batch_reply};
pub(crate) use latency::sample_request;
pub use latency::{LatencySample, LatencySpec, Outcome, Sampling};
pub(crate) use leafnode_requests::restate_requester;
pub(crate) use remote_requests::RemoteRequests;
pub(crate) use request_info::{
    push_request_info, request_info_json, request_info_line, with_request_info, without_request_info, RequestInfo,
};
pub(crate) use responses::{push_base62, PendingResponse, ResponseId, ResponseTable};

use crate::protocol::quote::quoted;
use crate::subjects::mapping::{Transform, TransformError};
use crate::subjects::subject;

/// The response type of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ResponseType {
    /// One response per request.
    Singleton,
    /// Any number of responses, ending with an empty one.
    Streamed,
}

/// The configuration of a stream import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamImportSpec {
    /// ID of the exporting account.
    pub exporter: u32,
    /// Subject in the exporting account.
    pub subject: Vec<u8>,
    /// Local subject; `$n` refers to the wildcards of `subject`.
    pub to: Vec<u8>,
    /// Show the importer's subscribers in message traces.
    pub allow_trace: bool,
}

/// The configuration of a service import.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ServiceImportSpec {
    /// ID of the exporting account.
    pub exporter: u32,
    /// Subject in the exporting account. `to` refers to its wildcards as `$n`; if it is literal, all requests map to
    /// it.
    pub subject: Vec<u8>,
    /// Subject in the importing account.
    pub to: Vec<u8>,
    /// Response type of the service.
    pub response_type: ResponseType,
    /// Maximum wait for the first or next response.
    pub threshold_ns: u64,
    /// Share the requester's details with the exporting account.
    pub share: bool,
    /// Latency tracking, if enabled.
    pub latency: Option<LatencySpec>,
    /// Show the exporter's subscribers in message traces.
    pub allow_trace: bool,
}

/// An invalid import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImportError {
    /// The subject is invalid.
    Subject(Vec<u8>),
    /// The subjects do not form a valid transform.
    Transform(TransformError),
    /// A wildcard is unused or used more than once.
    Wildcards(Vec<u8>),
}

impl fmt::Display for ImportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subject(text) => write!(f, "subject {} is not a valid subject", quoted(text)),
            Self::Transform(error) => error.fmt(f),
            Self::Wildcards(to) => write!(f, "each wildcard must be used exactly once in {}", quoted(to)),
        }
    }
}

impl std::error::Error for ImportError {}

/// A compiled stream import.
#[derive(Debug)]
pub(crate) struct StreamImport {
    pub exporter: u32,
    /// Subject filter in the exporting account.
    pub remote: Box<[u8]>,
    /// Subject filter in the importing account.
    pub local: Box<[u8]>,
    /// The local subject as it was configured.
    to: Box<[u8]>,
    pub to_local: Transform,
    pub to_remote: Transform,
    pub allow_trace: bool,
}

/// A compiled service import.
#[derive(Debug)]
pub(crate) struct ServiceImport {
    pub spec: ServiceImportSpec,
    /// Subject filter in the importing account.
    pub local: Box<[u8]>,
    /// `None` if the exported subject is a literal.
    to_remote: Option<Transform>,
}

impl ServiceImport {
    /// Writes the request's subject in the exporting account to `out`.
    pub fn write_remote_subject(&self, subject: &[u8], out: &mut Vec<u8>) {
        match &self.to_remote {
            Some(transform) => transform.apply(subject, &mut |_| 0, out),
            None => {
                out.clear();
                out.extend_from_slice(&self.spec.subject);
            }
        }
    }
}

/// All imports of one account.
#[derive(Debug, Default)]
pub struct Imports {
    /// The importing account's name, as JSON.
    pub(crate) name: Box<[u8]>,
    /// The server's id, as JSON.
    pub(crate) server: Box<[u8]>,
    pub(crate) streams: Vec<StreamImport>,
    pub(crate) services: Vec<ServiceImport>,
}

impl Imports {
    /// Compiles an account's imports. `name` and `server` are the account name and server ID as JSON strings.
    pub fn compile(
        name: &[u8],
        server: &[u8],
        streams: Vec<StreamImportSpec>,
        services: Vec<ServiceImportSpec>,
    ) -> Result<Self, ImportError> {
        Ok(Self {
            name: name.into(),
            server: server.into(),
            streams: streams.into_iter().map(compile_stream).collect::<Result<_, _>>()?,
            services: services.into_iter().map(compile_service).collect::<Result<_, _>>()?,
        })
    }

    /// Returns true if there are no imports.
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty() && self.services.is_empty()
    }

    /// Returns whether both map a subscription to the same subjects in the same exporters.
    pub(crate) fn has_same_streams(&self, other: &Self) -> bool {
        fn mapping(stream: &StreamImport) -> (u32, &[u8], &[u8]) {
            (stream.exporter, &stream.remote, &stream.to)
        }
        self.streams.iter().map(mapping).eq(other.streams.iter().map(mapping))
    }

    /// Returns the exporting account of each import.
    pub(crate) fn exporters(&self) -> impl Iterator<Item = u32> + '_ {
        let streams = self.streams.iter().map(|stream| stream.exporter);
        streams.chain(self.services.iter().map(|service| service.spec.exporter))
    }

    /// Maps the subscription subject `local` into the exporter's namespace. Returns `None` unless a stream import
    /// matches `subject` and allows tracing.
    pub(crate) fn traced_subscription(&self, exporter: u32, subject: &[u8], local: &[u8]) -> Option<Vec<u8>> {
        let fits = |stream: &&StreamImport| {
            stream.exporter == exporter && stream.allow_trace && subject::matches(&stream.remote, subject)
        };
        let stream = self.streams.iter().find(fits)?;
        // Narrow the subscription to the imported subjects.
        let common = subject::intersection(&stream.local, local)?;
        let mut remote = Vec::new();
        stream.to_remote.apply(&common, &mut |_| 0, &mut remote);
        Some(remote)
    }

    /// Returns the configuration of each service import.
    pub(crate) fn service_specs(&self) -> impl Iterator<Item = &ServiceImportSpec> {
        self.services.iter().map(|service| &service.spec)
    }
}

/// Returns the transform from `subject` to `to`, its destination filter and its inverse.
fn compile_reversible(subject: &[u8], to: &[u8]) -> Result<(Transform, Box<[u8]>, Transform), ImportError> {
    let forward = Transform::compile(subject, to).map_err(ImportError::Transform)?;
    // Reject literal tokens such as `$1`, which the inverse would treat as wildcard references.
    let reverse = forward.reversed().filter(|reverse| reverse.destination_filter().as_deref() == Some(subject));
    let reverse = reverse.ok_or_else(|| ImportError::Wildcards(to.into()))?;
    let filter = reverse.source().into();
    Ok((forward, filter, reverse))
}

fn compile_stream(spec: StreamImportSpec) -> Result<StreamImport, ImportError> {
    let (to_local, local, to_remote) = compile_reversible(&spec.subject, &spec.to)?;
    Ok(StreamImport {
        exporter: spec.exporter,
        remote: spec.subject.into(),
        local,
        to: spec.to.into(),
        to_local,
        to_remote,
        allow_trace: spec.allow_trace,
    })
}

fn compile_service(spec: ServiceImportSpec) -> Result<ServiceImport, ImportError> {
    if subject::has_wildcard(&spec.subject) {
        let (_, local, to_remote) = compile_reversible(&spec.subject, &spec.to)?;
        return Ok(ServiceImport { spec, local, to_remote: Some(to_remote) });
    }
    for text in [&spec.subject, &spec.to] {
        if !subject::is_valid_filter(text) {
            return Err(ImportError::Subject(text.clone()));
        }
    }
    Ok(ServiceImport { local: spec.to.clone().into(), spec, to_remote: None })
}
