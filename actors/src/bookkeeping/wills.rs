//! Deduplicates wills across an owner change.
//!
//! A will is published between two commits: one records the intent, the other the completion. If
//! the owner changes in between, the record does not show whether the will was published. Each
//! process therefore remembers the wills it publishes, and a new owner queries its peers before
//! publishing such a will. Delivery is at least once, with a duplicate only if the publisher is
//! gone. A node that stops gracefully waits for that query.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::watch;
use umbel_core::{
    device::Effect,
    ids::{ClientId, SessionEpoch},
};

/// Identifies a will by its connection, which has at most one.
pub(crate) type WillId = (ClientId, SessionEpoch);

/// Maximum number of published wills remembered after their second commit was rejected.
///
/// The next owner queries them within seconds, so the limit only matters when a node loses
/// thousands of shards at once.
const UNCONFIRMED_MAX: usize = 16_384;

/// The wills that this process is publishing, or has published but could not commit as published.
#[derive(Clone, Default)]
pub(crate) struct Wills(Arc<Mutex<WillsState>>);

#[derive(Default)]
struct WillsState {
    /// `true` once the will is published.
    published: HashMap<WillId, watch::Receiver<bool>>,
    unconfirmed: VecDeque<WillId>,
    /// The subset of `published` that a peer has learned about.
    reported: HashSet<WillId>,
}

impl WillsState {
    fn forget(&mut self, id: &WillId) {
        self.published.remove(id);
        self.reported.remove(id);
    }
}

/// A will being published. Dropping it before [`Publication::mark_published`] means that it was not
/// published.
pub(crate) struct Publication {
    wills: Wills,
    id: WillId,
    sender: watch::Sender<bool>,
}

impl Wills {
    /// Registers a will for publishing. Returns `None` if it is already registered.
    pub(crate) fn begin(&self, id: WillId) -> Option<Publication> {
        let mut state = self.0.lock();
        if state.published.contains_key(&id) {
            return None;
        }

        let (sender, receiver) = watch::channel(false);
        state.published.insert(id.clone(), receiver);
        drop(state);
        Some(Publication {
            wills: self.clone(),
            id,
            sender,
        })
    }

    /// The wills that these effects will publish.
    pub(crate) fn begin_all(&self, client: &ClientId, effects: &[Effect]) -> Vec<Publication> {
        let wills = effects.iter().filter_map(|effect| {
            if let Effect::PublishWill { epoch, .. } = effect {
                self.begin((client.clone(), *epoch))
            } else {
                None
            }
        });
        wills.collect()
    }

    /// Returns `true` while this process is publishing the will.
    pub(crate) fn is_publishing(&self, id: &WillId) -> bool {
        let state = self.0.lock();
        state
            .published
            .get(id)
            .is_some_and(|is_published| !*is_published.borrow())
    }

    /// Returns `true` if this process has published the will, and has not committed that yet.
    pub(crate) fn is_published(&self, id: &WillId) -> bool {
        let state = self.0.lock();
        state
            .published
            .get(id)
            .is_some_and(|is_published| *is_published.borrow())
    }

    /// Forgets a will whose completion is committed.
    pub(crate) fn mark_confirmed(&self, id: &WillId) {
        self.0.lock().forget(id);
    }

    /// Keeps a will whose completion could not be committed, for the next owner's query.
    pub(crate) fn unconfirmed(&self, id: WillId) {
        let mut state = self.0.lock();
        state.unconfirmed.push_back(id);
        if state.unconfirmed.len() > UNCONFIRMED_MAX
            && let Some(oldest) = state.unconfirmed.pop_front()
        {
            state.forget(&oldest);
        }
    }

    /// Returns those of `wills` that this process published. Waits for any in progress.
    pub(crate) async fn filter_published(&self, wills: Vec<WillId>) -> Vec<WillId> {
        let mut published = Vec::new();
        for id in wills {
            let receiver = self.0.lock().published.get(&id).cloned();
            if let Some(mut receiver) = receiver
                && receiver
                    .wait_for(|is_published| *is_published)
                    .await
                    .is_ok()
            {
                published.push(id);
            }
        }
        published
    }

    /// Like [`Self::filter_published`], for the query of a peer.
    pub(crate) async fn report(&self, wills: Vec<WillId>) -> Vec<WillId> {
        let published = self.filter_published(wills).await;
        let WillsState {
            published: known,
            reported,
            ..
        } = &mut *self.0.lock();
        let still_known = published.iter().filter(|id| known.contains_key(id));
        reported.extend(still_known.cloned());
        published
    }

    /// Returns `true` if the next owner would repeat a will after this process ends.
    pub(crate) fn has_unreported(&self) -> bool {
        let state = self.0.lock();
        state.published.len() > state.reported.len()
    }
}

impl Publication {
    pub(crate) fn has_epoch(&self, epoch: SessionEpoch) -> bool {
        self.id.1 == epoch
    }

    /// Marks the will as delivered to, or queued for, every subscriber.
    pub(crate) fn mark_published(self) {
        self.sender.send_replace(true);
    }
}

impl Drop for Publication {
    fn drop(&mut self) {
        if !*self.sender.borrow() {
            self.wills.mark_confirmed(&self.id);
        }
    }
}
