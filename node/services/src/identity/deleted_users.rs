//! Ends the MQTT sessions of deleted users.
//!
//! A session stores its user's creation revision, so a new user with that name cannot resume it.
//! It would still block its client ID. Each node scans its sessions after a deletion. A connect with
//! a password also checks its own client ID, because the scan can be late or interrupted.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};
use umbel_actors::{
    Refused,
    tasks::{Next, Task, TaskHandle, TaskResult},
};
use umbel_core::{
    catalog::{Catalog, Kind},
    device::IdClaim,
    ids::{ClientId, Name},
    users::User,
};

use super::{AccessControl, AuthMethod};
use crate::cluster::ClusterService;

const PAGE: usize = 256;
const PAGE_DELAY: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_secs(5);

pub(super) fn creation_revision(catalog: &Catalog, user: &Name) -> Option<u64> {
    Some(User::creation_revision(catalog.get(Kind::User, user)?))
}

/// The trigger of the scan.
#[derive(Default)]
pub(super) struct DeletedUsers {
    /// The highest creation revision of a deleted user. A newer user may be missing only because
    /// this node's catalog lags.
    revision_max: Mutex<Option<u64>>,
    added: Arc<Notify>,
}

impl DeletedUsers {
    pub(super) fn record_change(&self, user: &Name, before: &Catalog, after: &Catalog) {
        let revision = creation_revision(before, user);
        if revision.is_some() && revision != creation_revision(after, user) {
            let mut revision_max = self.revision_max.lock();
            *revision_max = revision.max(*revision_max);
            self.added.notify_one();
        }
    }
}

impl AccessControl {
    /// Ends the client's session if a deleted user opened it. Fails while its connection is open.
    /// Ignores users that were created after `revision_max`.
    pub(super) async fn end_session_of_deleted_user(
        &self,
        client: &ClientId,
        revision_max: u64,
    ) -> Result<(), Refused> {
        let registry = self.registry()?;
        let record = registry.client(client).await?;
        let Some(session) = record.as_ref().and_then(|record| record.session.as_ref()) else {
            return Ok(());
        };
        if let IdClaim::User(revision) = IdClaim::of(&session.listener)
            && revision <= revision_max
            && self.policies.is_deleted(&session.principal, revision)
            && registry.end_offline_session(client).await?
        {
            tracing::info!(%client, user = %session.principal, "ended the session of a deleted user");
        }
        Ok(())
    }
}

pub(super) fn start(cluster: &ClusterService) -> TaskHandle {
    Task::new("deleted_user_sessions")
        .on(Arc::clone(&cluster.0.access.policies.deleted_users.added))
        .spawn(cluster.clone(), |cluster| Box::pin(scan(cluster)))
}

/// Tries each session, so that one unavailable shard does not block the others.
async fn scan(cluster: &ClusterService) -> TaskResult {
    let access = &cluster.0.access;
    let has_passwords = access
        .listeners
        .values()
        .any(|listener| listener.auth_method == AuthMethod::Password);
    let revision_max = *access.policies.deleted_users.revision_max.lock();
    let Some(revision_max) = revision_max.filter(|_| has_passwords) else {
        return Ok(Next::Scheduled);
    };

    let mut next = Next::Scheduled;
    let mut page = cluster.0.broker.clients(None, PAGE);
    while let Some(last) = page.last().map(|view| view.client.clone()) {
        for view in page {
            if view.is_persistent
                && let Err(error) = access
                    .end_session_of_deleted_user(&view.client, revision_max)
                    .await
            {
                tracing::debug!(%error, client = %view.client, "cannot check the user of a session yet");
                next = Next::After(RETRY_DELAY);
            }
        }
        sleep(PAGE_DELAY).await;
        page = cluster.0.broker.clients(Some(&last), PAGE);
    }
    Ok(next)
}
