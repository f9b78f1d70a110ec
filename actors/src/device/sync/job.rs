//! Sends a sync job to a device's actor.

use std::sync::Arc;

use tokio::sync::oneshot;
use umbel_core::{
    changes::{Author, AuthorKind},
    ids::{ClientId, DeviceId},
    sites::SyncSide,
};

use crate::{
    caller::RequestContext,
    device::Work,
    metrics::CommandKind,
    model::Refused,
    shard::Shard,
    sites::rpc::{Job, SiteResponse},
};

/// A sync job and its response channel.
pub(crate) struct SyncCommand(pub(super) Job, pub(super) oneshot::Sender<SiteResponse>);

pub(crate) async fn run_sync_job(
    shard: &Arc<Shard>,
    device: &DeviceId,
    job: Job,
) -> Result<SiteResponse, Refused> {
    let context = RequestContext {
        author: author(&job),
        ..RequestContext::current()
    };
    let (sender, response) = oneshot::channel();
    let client = ClientId::from(device.clone());
    let work = Work::Sync(Box::new(SyncCommand(job, sender)));

    // A device that floods its own shadow must not block its site's changes.
    let send = async { shard.send(&client, CommandKind::Timer, work) };
    let completion = context.scope(send).await?;
    completion.await.unwrap_or(Err(Refused::Restarting))?;
    response.await.map_err(|_unanswered| Refused::Unknown)
}

/// Names the other end of the link.
fn author(job: &Job) -> Option<Author> {
    let (Job::Receive(link, _) | Job::Review(link) | Job::UpdatePresence(link)) = job else {
        return None;
    };
    let name = match link.side {
        SyncSide::Cloud => link.site.as_str(),
        SyncSide::Site => "$cloud",
    };
    Some(Author::new(AuthorKind::Site, name))
}
