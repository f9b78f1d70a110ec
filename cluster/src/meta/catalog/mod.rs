//! The catalog: user-defined resources, stored in the meta group.
//!
//! [`CatalogStore`] is the entry point. Every node caches all resources in memory and follows
//! changes. The meta leader validates changes one at a time with
//! [`decide`](umbel_core::catalog::decide) and commits concurrent ones as a batch. A standalone
//! node is its own meta leader.

mod batch;
mod catch_up;
mod encryption_key;
mod replica;
mod revisions;
mod rows;
mod service;
mod token_usage;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use rand::RngExt;
use thiserror::Error;
use tokio::{sync::watch, task::JoinHandle, time::sleep};
use umbel_core::{
    access::Permissions,
    catalog::{Catalog, Change, ChangeError, Kind, Outcome, Resource},
    cluster::RequestId,
    ids::Name,
    supervision::critical,
    time::Timestamp,
};
use umbel_storage::{Ledger, Write, versions::VersionFloor};

use self::catch_up::LastCatchUp;
pub use self::encryption_key::{read_encryption_key, restore_encryption_key};
pub(super) use self::service::CatalogService;
use super::{
    groups::Groups,
    messages::{CatalogRequest, MetaRequest, MetaResponse},
    rows::RowError,
    service::{Clock, Inner, MetaError},
    view,
};

/// Attempts on a standalone node, which regains leadership shortly after a full disk.
const ATTEMPTS: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A change that failed or has an unknown outcome.
#[derive(Debug, Error)]
pub enum CatalogError {
    /// The change violates a rule. Nothing was changed.
    #[error(transparent)]
    Rejected(#[from] ChangeError),
    /// The meta group could not decide it.
    #[error(transparent)]
    Meta(#[from] MetaError),
}

/// The catalog on this node.
pub struct CatalogStore {
    service: Arc<CatalogService>,
    /// Forwards requests to the leader. `None` on a standalone node.
    meta: Option<Weak<Inner>>,
    follower_task: Option<JoinHandle<()>>,
    last_catch_up: LastCatchUp,
}

impl CatalogStore {
    /// Opens the catalog of a standalone node. Calls `on_fatal` if its rows are from a newer
    /// release.
    pub fn standalone(
        groups: Arc<dyn Groups>,
        clock: Clock,
        on_fatal: Arc<dyn Fn(String) + Send + Sync>,
    ) -> Result<Self, RowError> {
        let service = Arc::new(CatalogService::start(groups, clock)?);
        let task_service = Arc::clone(&service);
        let follower_task = tokio::spawn(critical("catalog_follower", async move {
            loop {
                if let Err(error) = task_service.refresh() {
                    on_fatal(error.to_string());
                }
                view::changed(task_service.groups()).await;
            }
        }));

        Ok(Self {
            service,
            meta: None,
            follower_task: Some(follower_task),
            last_catch_up: LastCatchUp::default(),
        })
    }

    /// Returns the catalog of a clustered node.
    pub(super) fn for_cluster(inner: &Arc<Inner>) -> Self {
        Self {
            service: Arc::clone(&inner.catalog),
            meta: Some(Arc::downgrade(inner)),
            follower_task: None,
            last_catch_up: LastCatchUp::default(),
        }
    }

    /// Calls `read` with the local catalog. It blocks updates, so it must be short.
    pub fn read<T>(&self, read: impl FnOnce(&Catalog) -> T) -> T {
        self.service.cache().read(|cached| read(&cached.catalog))
    }

    /// Watches the local catalog revision.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.service.cache().watch()
    }

    /// Older revisions of a resource, newest first; `None` if there is no such resource.
    pub fn older_revisions(
        &self,
        kind: Kind,
        name: &Name,
    ) -> Result<Option<Vec<Resource>>, RowError> {
        revisions::list(self.service.groups(), kind, name)
    }

    /// Submits a change to the meta leader. Retries for a few seconds, and the retries are
    /// idempotent. After a success, the change is visible locally.
    pub async fn change(&self, change: Change) -> Result<Outcome, CatalogError> {
        self.change_as(change, None).await
    }

    /// Like [`Self::change`]. The leader rejects the change if it grants more than `permissions`.
    pub async fn change_as(
        &self,
        change: Change,
        permissions: Option<&Permissions>,
    ) -> Result<Outcome, CatalogError> {
        let permissions = permissions.filter(|permissions| **permissions != Permissions::all());

        let id = RequestId(rand::rng().random());
        let request = CatalogRequest { id, change };
        let request = match permissions {
            Some(permissions) => MetaRequest::CatalogAs(request, permissions.clone()),
            None => MetaRequest::Catalog(request),
        };
        let outcome = match self.call_leader(request).await? {
            MetaResponse::Catalog(result) => result?,
            MetaResponse::Failed(reason) => return Err(MetaError::Failed(reason).into()),
            MetaResponse::NotLeader(_) => return Err(MetaError::NoQuorum.into()),
            MetaResponse::Unknown
            | MetaResponse::Decided(_)
            | MetaResponse::Observed(_)
            | MetaResponse::Survey(_)
            | MetaResponse::CatalogRevision(_)
            | MetaResponse::Revoked(_)
            | MetaResponse::Done => {
                return Err(MetaError::Unknown.into());
            },
        };

        view::wait_until_applied(self.watch(), outcome.revision()).await?;
        Ok(outcome)
    }

    /// The last recorded use of a token.
    pub fn last_use(&self, token: &Name) -> Result<Option<Timestamp>, RowError> {
        rows::last_use(self.service.groups(), token)
    }

    /// Records the last use of several tokens in one log entry.
    pub async fn record_token_uses(
        &self,
        uses: Vec<(Name, Timestamp)>,
    ) -> Result<(), CatalogError> {
        match self.call_leader(MetaRequest::RecordUses(uses)).await? {
            MetaResponse::Done => Ok(()),
            MetaResponse::Failed(reason) => Err(MetaError::Failed(reason).into()),
            MetaResponse::NotLeader(_) => Err(MetaError::NoQuorum.into()),
            MetaResponse::Unknown
            | MetaResponse::Decided(_)
            | MetaResponse::Observed(_)
            | MetaResponse::Survey(_)
            | MetaResponse::Catalog(_)
            | MetaResponse::CatalogRevision(_)
            | MetaResponse::Revoked(_) => Err(MetaError::Unknown.into()),
        }
    }

    /// Sends a request to the meta leader, retrying for a few seconds.
    async fn call_leader(&self, request: MetaRequest) -> Result<MetaResponse, CatalogError> {
        if let Some(meta) = &self.meta {
            let meta = meta.upgrade().ok_or(MetaError::NoQuorum)?;
            if meta.map_cache.map().nodes.is_empty() {
                // This node has not heard of the others yet.
                return Err(MetaError::NoQuorum.into());
            }
            return Ok(meta.call_leader(&request).await?);
        }

        let mut response = self.service.handle_request(&request).await;
        for _ in 1..ATTEMPTS {
            if !matches!(response, MetaResponse::NotLeader(_) | MetaResponse::Unknown) {
                break;
            }
            sleep(RETRY_DELAY).await;
            response = self.service.handle_request(&request).await;
        }
        Ok(response)
    }
}

impl Drop for CatalogStore {
    fn drop(&mut self) {
        if let Some(task) = &self.follower_task {
            task.abort();
        }
    }
}

/// Builds the writes that raise the revision. They also drop the deduplication
/// records, since earlier changes are not retried.
pub(super) fn raise_revision_writes(
    ledger: &dyn Ledger,
    floor: VersionFloor,
) -> Result<Vec<Write>, RowError> {
    let mut head = rows::head(ledger)?;
    head.revision = floor.raise(head.revision);
    Ok(vec![rows::clear_change_log(), rows::put_head(&head)?])
}
