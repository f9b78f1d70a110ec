//! The catalog: what people define, as rows of the meta group.
//!
//! [`CatalogStore`] is the face. Every node has all resources in memory and hears of changes; a change goes to the leader of
//! the meta group, where [`decide`](umbel_core::catalog::decide) judges it, one after the other, and those that came meanwhile
//! are written together. A node without others leads its meta group itself.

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

use rand::Rng;
use thiserror::Error;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};
use umbel_core::{
    catalog::{Catalog, Change, Kind, Outcome, Rejected, Resource},
    cluster::{ClusterMap, Release, RequestId},
    ids::Name,
    time::Timestamp,
};
use umbel_storage::{Ledger, Write};

use self::catch_up::Abreast;
pub use self::encryption_key::{restore_sealing_key, sealing_key};
pub(super) use self::service::Keeper;
use super::{
    groups::Groups,
    messages::{Answer, Ask, CatalogRequest},
    rows::RowError,
    service::{Clock, Inner, KNOWN_WITHIN, MetaError},
    view,
};

/// How long a node without others tries to decide: it leads again after a moment, if its disk was full.
const ATTEMPTS: u32 = 20;
const PAUSE: Duration = Duration::from_millis(50);

/// Why a change was not made, or is not known to be.
#[derive(Debug, Error)]
pub enum CatalogError {
    /// A rule forbids it: nothing was changed.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// The meta group could not decide it.
    #[error(transparent)]
    Meta(#[from] MetaError),
}

/// The catalog on this node.
pub struct CatalogStore {
    keeper: Arc<Keeper>,
    /// The way to the leader; none without other nodes.
    meta: Option<Weak<Inner>>,
    following: Option<JoinHandle<()>>,
    abreast: Abreast,
}

impl CatalogStore {
    /// The catalog of a node without others. `fatal` is called when its rows are from a newer release.
    pub fn alone(
        groups: Arc<dyn Groups>,
        clock: Clock,
        fatal: Arc<dyn Fn(String) + Send + Sync>,
    ) -> Result<Self, RowError> {
        let keeper = Arc::new(Keeper::start(groups, clock)?);
        let followed = Arc::clone(&keeper);
        let following = tokio::spawn(async move {
            loop {
                if let Err(error) = followed.refresh() {
                    fatal(error.to_string());
                }
                view::changed(followed.groups()).await;
            }
        });
        Ok(Self {
            keeper,
            meta: None,
            following: Some(following),
            abreast: Abreast::default(),
        })
    }

    /// The catalog of a node that has others.
    pub(super) fn of(inner: &Arc<Inner>) -> Self {
        Self {
            keeper: Arc::clone(&inner.catalog),
            meta: Some(Arc::downgrade(inner)),
            following: None,
            abreast: Abreast::default(),
        }
    }

    /// Shows all resources, as this node knows them. Nothing changes meanwhile, so it has to be short.
    pub fn read<T>(&self, read: impl FnOnce(&Catalog) -> T) -> T {
        self.keeper.copy().read(|known| read(&known.catalog))
    }

    /// The number of the last change that is known here, and word of later ones.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.keeper.copy().watch()
    }

    /// Older revisions of a resource, newest first; `None` if there is no such resource.
    pub fn older(&self, kind: Kind, name: &Name) -> Result<Option<Vec<Resource>>, RowError> {
        revisions::list(self.keeper.groups(), kind, name)
    }

    /// Has a change made, on whichever node leads. Asks again by itself for a few seconds; a change that was made and whose
    /// answer was lost is not made twice. When it returns, this node knows the change, or is very busy.
    pub async fn change(&self, change: Change) -> Result<Outcome, CatalogError> {
        if let Some(meta) = self.meta.as_ref().and_then(Weak::upgrade) {
            change.check_release(meta.view.map().oldest_release())?;
        }
        let id = RequestId(rand::rng().random());
        let request = CatalogRequest { id, change };
        let outcome = match self.ask(Ask::Catalog(request)).await? {
            Answer::Catalog(decided) => decided?,
            Answer::Failed(why) => return Err(MetaError::Failed(why).into()),
            Answer::NotLeader(_) => return Err(MetaError::NoQuorum.into()),
            Answer::Unknown
            | Answer::Decided(_)
            | Answer::Observed(_)
            | Answer::CatalogRevision(_)
            | Answer::Revoked(_)
            | Answer::Done => {
                return Err(MetaError::Unknown.into());
            },
        };
        let mut known = self.watch();
        let is_known = known.wait_for(|revision| *revision >= outcome.revision());
        drop(timeout(KNOWN_WITHIN, is_known).await);
        Ok(outcome)
    }

    /// When a token was used last, as far as it was noted.
    pub fn last_use(&self, token: &Name) -> Result<Option<Timestamp>, RowError> {
        rows::last_use(self.keeper.groups(), token)
    }

    /// Notes when tokens were used last. All of them are one entry of the log.
    pub async fn note_uses(&self, uses: Vec<(Name, Timestamp)>) -> Result<(), CatalogError> {
        match self.ask(Ask::Uses(uses)).await? {
            Answer::Done => Ok(()),
            Answer::Failed(why) => Err(MetaError::Failed(why).into()),
            Answer::NotLeader(_) => Err(MetaError::NoQuorum.into()),
            Answer::Unknown
            | Answer::Decided(_)
            | Answer::Observed(_)
            | Answer::Catalog(_)
            | Answer::CatalogRevision(_)
            | Answer::Revoked(_) => Err(MetaError::Unknown.into()),
        }
    }

    /// Asks whoever leads, for a few seconds.
    async fn ask(&self, ask: Ask) -> Result<Answer, CatalogError> {
        if let Some(meta) = &self.meta {
            let meta = meta.upgrade().ok_or(MetaError::NoQuorum)?;
            check_releases(&meta.view.map())?;
            return Ok(meta.ask_leader(&ask).await?);
        }
        let mut answer = self.keeper.answer(&ask).await;
        for _ in 1..ATTEMPTS {
            if !matches!(answer, Answer::NotLeader(_) | Answer::Unknown) {
                break;
            }
            sleep(PAUSE).await;
            answer = self.keeper.answer(&ask).await;
        }
        Ok(answer)
    }
}

/// The rows and messages of the catalog are for members that know them.
fn check_releases(map: &ClusterMap) -> Result<(), CatalogError> {
    let oldest = map.oldest_release();
    if map.nodes.is_empty() {
        // This node has not heard of the others yet.
        return Err(MetaError::NoQuorum.into());
    }
    if oldest < Release::V0_2 {
        let oldest = oldest.to_string();
        return Err(Rejected::TooOld { oldest }.into());
    }
    Ok(())
}

impl Drop for CatalogStore {
    fn drop(&mut self) {
        if let Some(following) = &self.following {
            following.abort();
        }
    }
}

/// The rows of a catalog whose next change is `count` revisions later. Nobody asks again about changes from before.
pub(super) fn skipped(ledger: &dyn Ledger, count: u64) -> Result<Vec<Write>, RowError> {
    let mut head = rows::head(ledger)?;
    head.revision = head.revision.saturating_add(count);
    Ok(vec![rows::delete_notes(), rows::put_head(&head)?])
}
