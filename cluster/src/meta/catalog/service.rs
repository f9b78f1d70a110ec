//! Executes catalog changes on the meta leader.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::oneshot::{self, error::TryRecvError};
use umbel_core::{ids::Name, time::Timestamp};
use umbel_storage::ReadError;

use super::{
    batch::{Batch, Verdict},
    catch_up,
    replica::CatalogCache,
    rows, token_usage,
};
use crate::meta::{
    groups::Groups,
    leader_lock::{DecisionGuard, DecisionLock},
    messages::{CatalogRequest, MetaRequest, MetaResponse},
    rows::RowError,
    service::Clock,
};

/// Maximum changes per batch.
const BATCH_SIZE: usize = 64;

/// Holds the catalog cache and the queue of pending changes.
pub(in super::super) struct CatalogService {
    groups: Arc<dyn Groups>,
    clock: Clock,
    copy: CatalogCache,
    desk: DecisionLock,
    /// FIFO queue. A canceled caller has closed its channel.
    waiting: Mutex<VecDeque<PendingChange>>,
}

struct PendingChange {
    request: CatalogRequest,
    tell: oneshot::Sender<MetaResponse>,
}

impl CatalogService {
    /// Loads the catalog. Rows that are not readable yet are loaded later.
    pub(in super::super) fn start(groups: Arc<dyn Groups>, clock: Clock) -> Result<Self, RowError> {
        let keeper = Self {
            groups,
            clock,
            copy: CatalogCache::default(),
            desk: DecisionLock::default(),
            waiting: Mutex::default(),
        };
        keeper.refresh()?;
        Ok(keeper)
    }

    pub(super) fn groups(&self) -> &dyn Groups {
        self.groups.as_ref()
    }

    pub(super) fn decision_lock(&self) -> &DecisionLock {
        &self.desk
    }

    pub(super) fn cache(&self) -> &CatalogCache {
        &self.copy
    }

    /// Refreshes the cache. Ignores corruption, which the group repairs, but fails on rows of a
    /// newer release.
    pub(in super::super) fn refresh(&self) -> Result<(), RowError> {
        match self.copy.refresh(self.groups.as_ref()) {
            Ok(_is_whole) => Ok(()),
            Err(RowError::Read(ReadError::Damaged { .. })) => Ok(()),
            Err(RowError::Read(error)) => {
                tracing::warn!(%error, "cannot read the catalog");
                Ok(())
            },
            Err(error) => Err(error),
        }
    }

    /// Returns the latest revision. Leader only.
    pub(super) async fn latest(&self) -> MetaResponse {
        catch_up::latest(&self.desk, self.groups(), &self.copy).await
    }

    /// Handles a leader-only catalog request.
    pub(in super::super) async fn handle_request(&self, ask: &MetaRequest) -> MetaResponse {
        match ask {
            MetaRequest::Catalog(request) => self.decide(request.clone()).await,
            MetaRequest::CatalogRevision => self.latest().await,
            MetaRequest::Uses(uses) => self.record_token_uses(uses).await,
            MetaRequest::Seal => self.create_encryption_key().await,
            MetaRequest::Command(_)
            | MetaRequest::Observe
            | MetaRequest::Survey
            | MetaRequest::Order { .. }
            | MetaRequest::Revoke(_) => MetaResponse::Failed("not a catalog request".to_owned()),
        }
    }

    /// Records the last use of tokens. Leader only.
    pub(in super::super) async fn record_token_uses(
        &self,
        uses: &[(Name, Timestamp)],
    ) -> MetaResponse {
        let mut turn = match self.desk.acquire(self.groups()).await {
            Ok(turn) => turn,
            Err(refused) => return refused,
        };
        let noted = match token_usage::last_use_writes(self.groups(), uses) {
            Ok(writes) if writes.is_empty() => turn.ensure_term(),
            Ok(writes) => turn.propose(writes).await,
            Err(error) => Err(MetaResponse::Failed(error.to_string())),
        };
        noted.map_or_else(|refused| refused, |()| MetaResponse::Done)
    }

    /// Queues a change and waits for its outcome. The caller that holds the lock commits the queued
    /// changes of all callers.
    async fn decide(&self, request: CatalogRequest) -> MetaResponse {
        let (tell, mut told) = oneshot::channel();
        self.waiting
            .lock()
            .push_back(PendingChange { request, tell });
        loop {
            let turn = tokio::select! {
                biased;
                answer = &mut told => return answer.unwrap_or(MetaResponse::Unknown),
                turn = self.desk.acquire(self.groups()) => turn,
            };
            match turn {
                Ok(mut turn) => self.commit_batch(&mut turn).await,
                Err(refused) => return refused,
            }
            match told.try_recv() {
                Ok(answer) => return answer,
                // The lock holder was canceled mid-batch.
                Err(TryRecvError::Closed) => return MetaResponse::Unknown,
                Err(TryRecvError::Empty) => {},
            }
        }
    }

    async fn commit_batch(&self, turn: &mut DecisionGuard<'_>) {
        let mut batch = match self.begin() {
            Ok(batch) => batch,
            Err(why) => {
                let waiting: Vec<_> = self.waiting.lock().drain(..).collect();
                for one in waiting {
                    one.tell
                        .send(MetaResponse::Failed(why.clone()))
                        .unwrap_or_default();
                }
                return;
            },
        };
        let mut decided = Vec::new();
        while decided.len() < BATCH_SIZE {
            let Some(one) = self.next() else { break };
            let known = self.copy.read(|known| known.previous_outcome(&one.request));
            let answer = match known {
                Some(outcome) => MetaResponse::Catalog(Ok(outcome)),
                None => match batch.decide(&one.request, (self.clock)()) {
                    Verdict::Decided(decided) => MetaResponse::Catalog(decided),
                    Verdict::Failed(error) => MetaResponse::Failed(error.to_string()),
                    Verdict::Deferred => {
                        self.waiting.lock().push_front(one);
                        break;
                    },
                },
            };
            decided.push((one.tell, answer));
        }
        let writes = batch.finish();
        let done = match writes {
            Ok(writes) if writes.is_empty() => turn.ensure_term(),
            Ok(writes) => turn.propose(writes).await,
            Err(error) => Err(MetaResponse::Failed(error.to_string())),
        };
        // The next refresh reports any error.
        drop(self.refresh());
        for (tell, answer) in decided {
            let answer = done.as_ref().map_or_else(Clone::clone, |()| answer);
            // A caller that stopped waiting will retry.
            tell.send(answer).unwrap_or_default();
        }
    }

    fn begin(&self) -> Result<Batch<'_>, String> {
        let ledger = self.groups.as_ref();
        let is_whole = self.copy.refresh(ledger);
        if !is_whole.map_err(|error| error.to_string())? {
            return Err("this node's replica of the catalog is incomplete".to_owned());
        }
        let head = rows::head(ledger).map_err(|error| error.to_string())?;
        let catalog = self.copy.read(|known| known.catalog.clone());
        Ok(Batch::new(ledger, catalog, head))
    }

    /// Pops the next change whose caller is still waiting.
    fn next(&self) -> Option<PendingChange> {
        let mut waiting = self.waiting.lock();
        while let Some(one) = waiting.pop_front() {
            if !one.tell.is_closed() {
                return Some(one);
            }
        }
        None
    }
}
