//! The certificate revocation list of the cluster, who is refused although the certificate is valid: orders as rows of the meta group, and what they come to in the memory of
//! every node.
//!
//! [`RevocationStore`] is the face. An order goes to the leader of the meta group, which keeps what is new of it; each node obeys
//! the rows in their order, and tells whoever watches. A node without others leads its meta group itself.

mod rows;
mod service;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use thiserror::Error;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};
use umbel_core::{
    certificates::{ORDERS_MAX, Order, Revocations},
    cluster::Release,
};

pub(super) use self::service::Keeper;
use super::{
    groups::Groups,
    messages::{Answer, Ask},
    rows::RowError,
    service::{Clock, Inner, KNOWN_WITHIN, MetaError},
    view,
};

/// Orders that are written together.
const TOGETHER_MAX: usize = 1_000;
/// How long a node without others tries to decide: it leads again after a moment, if its disk was full.
const ATTEMPTS: u32 = 20;
const PAUSE: Duration = Duration::from_millis(50);

/// Why an order is not kept, or is not known to be.
#[derive(Debug, Error)]
pub enum RevocationError {
    /// Not every node would obey it.
    #[error(
        "a node of the cluster runs release {0}, which does not support revocation: upgrade it first; `umbel ctl nodes` shows which"
    )]
    TooOld(Release),
    /// A bound was reached: nothing was changed.
    #[error("the revocation list is full: it holds at most {ORDERS_MAX} entries")]
    Full,
    /// The meta group could not decide it.
    #[error(transparent)]
    Meta(#[from] MetaError),
}

/// Who is refused, on this node.
pub struct RevocationStore {
    keeper: Arc<Keeper>,
    /// The way to the leader; none without other nodes.
    meta: Option<Weak<Inner>>,
    following: Option<JoinHandle<()>>,
}

impl RevocationStore {
    /// For a node without others. `fatal` is called when its rows are from a newer release.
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
        })
    }

    /// For a node that has others.
    pub(super) fn of(inner: &Arc<Inner>) -> Self {
        Self {
            keeper: Arc::clone(&inner.revocations),
            meta: Some(Arc::downgrade(inner)),
            following: None,
        }
    }

    /// Shows who is refused. Nothing changes meanwhile, so it has to be short.
    pub fn read<T>(&self, read: impl FnOnce(&Revocations) -> T) -> T {
        self.keeper.read(read)
    }

    /// The number of the last row that is obeyed here, and word of later ones.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.keeper.watch()
    }

    /// Has orders kept, on whichever node leads, and obeyed by all. Asks again by itself for a few seconds; an order that was kept
    /// already is not kept twice. When it returns, this node obeys, or is very busy.
    pub async fn order(&self, orders: &[Order]) -> Result<(), RevocationError> {
        for some in orders.chunks(TOGETHER_MAX) {
            let answer = match &self.meta {
                Some(meta) => {
                    let meta = meta.upgrade().ok_or(MetaError::NoQuorum)?;
                    let map = meta.view.map();
                    if map.nodes.is_empty() {
                        // This node has not heard of the others yet.
                        return Err(MetaError::NoQuorum.into());
                    }
                    let oldest = map.oldest_release();
                    if oldest < Release::V0_2 {
                        return Err(RevocationError::TooOld(oldest));
                    }
                    meta.ask_leader(&Ask::Revoke(some.to_vec())).await?
                },
                None => self.decide_alone(some).await,
            };
            let row = match answer {
                Answer::Revoked(Some(row)) => row,
                Answer::Revoked(None) => return Err(RevocationError::Full),
                Answer::Failed(why) => return Err(MetaError::Failed(why).into()),
                Answer::NotLeader(_) => return Err(MetaError::NoQuorum.into()),
                Answer::Unknown
                | Answer::Decided(_)
                | Answer::Catalog(_)
                | Answer::CatalogRevision(_)
                | Answer::Observed(_)
                | Answer::Done => return Err(MetaError::Unknown.into()),
            };
            let mut known = self.watch();
            let is_known = known.wait_for(|known| *known >= row);
            drop(timeout(KNOWN_WITHIN, is_known).await);
        }
        Ok(())
    }

    async fn decide_alone(&self, orders: &[Order]) -> Answer {
        let mut answer = self.keeper.decide(orders.to_vec()).await;
        for _ in 1..ATTEMPTS {
            if !matches!(answer, Answer::NotLeader(_) | Answer::Unknown) {
                break;
            }
            sleep(PAUSE).await;
            answer = self.keeper.decide(orders.to_vec()).await;
        }
        answer
    }
}

impl Drop for RevocationStore {
    fn drop(&mut self) {
        if let Some(following) = &self.following {
            following.abort();
        }
    }
}
