//! The jobs that carry out one transfer each. Other threads compress, encrypt and decode, and the control plane does the I/O.

use std::sync::Arc;

use natsfleet_streams::store::{Chunk, Fetch, FetchError, Layout, ObjectDraft, ObjectId};
use natsfleet_streams::stream::Stream;
use natsfleet_streams::tier::Transfer;

use super::requests::Answer;
use super::Tiers;
use crate::interface::{ObjectAction, ObjectRequest};
use crate::replicas::jobs::HasPart;
use crate::scheduler::{Event, Job};
use crate::storage::encryption::ObjectCipher;
use crate::storage::stream_files::StreamFiles;

/// The stream for which a transfer runs.
#[derive(Clone, Copy)]
pub(super) struct Client {
    pub group: u32,
    pub account: u32,
}

impl Client {
    fn request(self, action: ObjectAction, object: &ObjectId) -> ObjectRequest {
        ObjectRequest::new(action, self.group, self.account, object)
    }
}

pub(super) async fn run(job: Job<impl HasPart<Tiers>>, client: Client, transfer: Transfer) {
    match transfer {
        Transfer::Put(draft) => {
            let id = Arc::clone(&draft.id);
            let result = put(&job, client, draft).await;
            report(&job, client, |stream, now_ns| stream.on_put(&id, result, now_ns));
        }
        Transfer::Get(fetch) => {
            let result = get(&job, client, &fetch).await;
            forget_unless_awaited(&job, client, &fetch);
            report(&job, client, |stream, now_ns| stream.on_fetched(&fetch, result, now_ns));
            job.with_part(|tiers, _, _| tiers.signals.raise(Event::Io(client.group)));
        }
        Transfer::Delete(id) => {
            let result = ask(&job, client.request(ObjectAction::Delete, &id)).await.result.map(drop);
            report(&job, client, |stream, now_ns| stream.on_deleted(&id, result, now_ns));
        }
        Transfer::Forget(id) => {
            job.with_part(|tiers, _, _| tiers.request(client.request(ObjectAction::Forget, &id)));
        }
    }
}

/// A get that has waited for its turn can reach the control plane after the request to forget its object.
fn forget_unless_awaited(job: &Job<impl HasPart<Tiers>>, client: Client, fetch: &Fetch) {
    job.with_part(|tiers, _, replicas| {
        let is_awaited = replicas.get(client.group).is_some_and(|replica| replica.stream().awaits_fetch(fetch));
        if !is_awaited {
            tiers.request(client.request(ObjectAction::Forget, &fetch.place.object));
        }
    });
}

/// The stream may have been replaced meanwhile, and then ignores the result.
fn report(job: &Job<impl HasPart<Tiers>>, client: Client, pass: impl FnOnce(&mut Stream<StreamFiles>, i64)) {
    job.with_streams(|_, replicas| {
        let now_ns = replicas.now().timer_ns;
        replicas.update(client.group, |stream, _| pass(stream, now_ns));
    });
}

async fn ask(job: &Job<impl HasPart<Tiers>>, request: ObjectRequest) -> Answer {
    let Some(id) = job.with_part(|tiers, _, _| tiers.request(request)) else {
        return Answer { result: Err("this node has no tiers in its configuration".into()), is_missing: false };
    };
    loop {
        job.wait(Event::Answered(id)).await;
        if let Some(answer) = job.with_part(|tiers, _, _| tiers.requests.take_answer(id)) {
            return answer;
        }
    }
}

async fn put(job: &Job<impl HasPart<Tiers>>, client: Client, draft: ObjectDraft) -> Result<Layout, String> {
    let request = client.request(ObjectAction::Put, &draft.id);
    let encoding = job.with_part(|tiers, _, _| {
        let encrypts = tiers.keys.is_enabled();
        tiers.dirs.encode_later(client.group, move || {
            let key = encrypts.then(ObjectCipher::generate_key).transpose().map_err(|error| error.to_string())?;
            draft.encode(key, &ObjectCipher)
        })
    });
    let (data, layout) = job.await_task(client.group, encoding).await?;
    ask(job, ObjectRequest { data, ..request }).await.result?;
    Ok(layout)
}

async fn get(job: &Job<impl HasPart<Tiers>>, client: Client, fetch: &Fetch) -> Result<Chunk, FetchError> {
    job.with_part(|tiers, _, _| tiers.cached.insert(client.group));
    let stored = match ask(job, ObjectRequest::for_fetch(client.group, client.account, fetch)).await {
        Answer { is_missing: true, .. } => return Err(FetchError::Missing),
        Answer { result, .. } => result.map_err(FetchError::Unavailable)?,
    };
    let place = fetch.place.clone();
    let decode = move || place.decode(stored, &ObjectCipher);
    let decoding = job.with_part(|tiers, _, _| tiers.dirs.decode_later(client.group, decode));
    job.await_task(client.group, decoding).await.ok_or(FetchError::Damaged)
}
