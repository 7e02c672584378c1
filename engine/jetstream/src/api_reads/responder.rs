//! Answers one API read from a grant and the stream's state.

use natsfleet_core::role_link::api_subject::{ApiSubject, ApiTarget};
use natsfleet_core::role_link::stream_input::Record;
use natsfleet_core::role_link::stream_output::MessageWriter;
use natsfleet_driver::steps::Activity;
use natsfleet_streams::api::Retention;
use natsfleet_streams::raft::RaftStatus;
use natsfleet_streams::stream::{AuditEncoder, AuditedRequest, Dependency, ReplicaList, AUDIT_SUBJECT};

use super::grants::{Grants, StreamGrant};
use crate::replicas::replica::Replica;
use crate::replicas::table::Replicas;
use crate::replication::leader_transfer::LeaderTransfers;
use crate::storage::wal::Raft;

/// A larger response buffer is not kept.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// The parts of the worker that a read depends on.
pub(crate) struct ReadContext<'a> {
    pub raft: &'a mut Raft,
    pub replicas: &'a mut Replicas,
    pub transfers: &'a LeaderTransfers,
}

/// A request that the engine may answer.
pub(super) struct GrantedRead<'a> {
    pub target: ApiTarget<'a>,
    pub grant: &'a StreamGrant,
    pub request: Record<'a>,
}

impl<'a> GrantedRead<'a> {
    /// Returns `None` unless the request has a grant and this node still leads the stream as it did then.
    pub fn find(grants: &'a Grants, ctx: &ReadContext<'_>, account: u32, request: Record<'a>) -> Option<Self> {
        let ApiSubject { target, stream, .. } = ApiSubject::parse(request.subject)?;
        let grant = grants.get(account, stream)?;
        let has_template = match target {
            ApiTarget::StreamInfo => grant.info.is_some(),
            ApiTarget::ConsumerInfo(name) => grant.consumers.contains_key(name),
            _ => target == ApiTarget::MessageGet,
        };
        let leads = ctx.replicas.get(grant.group)?.is_leader()
            && ctx.raft.term(grant.group) == grant.term
            && !ctx.transfers.is_transferring(grant.group);
        (has_template && leads).then_some(Self { target, grant, request })
    }

    fn is_about_watcher(&self, replica: &Replica) -> bool {
        let ApiTarget::ConsumerInfo(name) = self.target else { return false };
        std::str::from_utf8(name).is_ok_and(|name| replica.stream().is_watcher(name))
    }

    /// Returns whether acks can change the answer.
    pub fn sees_acks(&self, ctx: &ReadContext<'_>) -> bool {
        ctx.replicas.get(self.grant.group).is_some_and(|replica| match self.target {
            ApiTarget::ConsumerInfo(_) => !self.is_about_watcher(replica),
            _ => replica.stream().config().retention != Retention::Limits,
        })
    }

    /// Returns the last entry that the answer must include. `u64::MAX` stands for all that are proposed.
    pub fn awaited_index(&self, ctx: &ReadContext<'_>) -> Option<u64> {
        ctx.raft.unapplied(self.grant.group).next()?;
        let replica = ctx.replicas.get(self.grant.group)?;
        let dependency = match self.target {
            ApiTarget::MessageGet => replica.stream().dependency_of_get(self.request.payload),
            _ if self.is_about_watcher(replica) => Dependency::Unconfirmed,
            _ => return Some(u64::MAX),
        };
        replica.awaited_index(ctx.raft, &dependency)
    }

    /// Returns whether the read appears in API statistics and audit advisories.
    pub fn is_counted(&self) -> bool {
        self.target != ApiTarget::MessageGet
    }
}

pub(super) struct Responder {
    audit: AuditEncoder,
    response: Vec<u8>,
}

impl Responder {
    pub fn new(audit: AuditEncoder) -> Self {
        Self { audit, response: Vec::new() }
    }

    /// Sends the response and its advisory. Returns their size, or `None` if the control plane must answer.
    pub fn answer(
        &mut self,
        replicas: &mut Replicas,
        read: &GrantedRead<'_>,
        status: Option<&RaftStatus>,
    ) -> Option<usize> {
        let GrantedRead { grant, request, .. } = read;
        let _step = Activity::Query.enter_for(grant.group);
        let now = replicas.now();
        let stream = replicas.get_mut(grant.group)?.stream_mut();
        let (account, followers) = (stream.setup().account, ReplicaList { peers: &grant.peers, status });
        let response = &mut self.response;
        response.clear();
        match read.target {
            ApiTarget::StreamInfo => stream.push_stream_info(response, grant.info.as_ref()?, followers, now.timer_ns),
            ApiTarget::ConsumerInfo(name) => {
                stream.push_consumer_info(response, name, grant.consumers.get(name)?, followers, now.timer_ns)
            }
            _ => stream.push_message(response, request.payload),
        }?;
        let out = replicas.outgoing_mut();
        let start = out.len();
        push_message(out, account, request.reply, |out| out.extend_from_slice(response));
        if read.is_counted() {
            let Record { subject, headers, payload: body, .. } = *request;
            let audited = AuditedRequest { account: &grant.account_name, subject, headers, body, response };
            push_message(out, account, AUDIT_SUBJECT.as_bytes(), |out| self.audit.push(out, &audited, now.wall_ns()));
        }
        if response.capacity() > BUFFER_BYTES_MAX {
            *response = Vec::new();
        }
        Some(out.len() - start)
    }
}

fn push_message(out: &mut Vec<u8>, account: u32, subject: &[u8], write_payload: impl FnOnce(&mut Vec<u8>)) {
    let mut writer = MessageWriter::begin(out, account, 0);
    writer.subject(|out| out.extend_from_slice(subject));
    writer.payload(write_payload);
}
