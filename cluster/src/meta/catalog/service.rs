//! Executes catalog changes on the meta leader.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::oneshot::{self, error::TryRecvError};
use umbel_core::{access::Permissions, ids::Name, time::Timestamp};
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
    cache: CatalogCache,
    decision_lock: DecisionLock,
    /// FIFO queue. A canceled caller has closed its channel.
    queue: Mutex<VecDeque<PendingChange>>,
}

struct PendingChange {
    request: CatalogRequest,
    permissions: Option<Permissions>,
    response_tx: oneshot::Sender<MetaResponse>,
}

impl CatalogService {
    /// Loads the catalog. Rows that are not readable yet are loaded later.
    pub(in super::super) fn start(groups: Arc<dyn Groups>, clock: Clock) -> Result<Self, RowError> {
        let service = Self {
            groups,
            clock,
            cache: CatalogCache::default(),
            decision_lock: DecisionLock::default(),
            queue: Mutex::default(),
        };
        service.refresh()?;
        Ok(service)
    }

    pub(super) fn groups(&self) -> &dyn Groups {
        self.groups.as_ref()
    }

    pub(super) fn decision_lock(&self) -> &DecisionLock {
        &self.decision_lock
    }

    pub(super) fn cache(&self) -> &CatalogCache {
        &self.cache
    }

    /// Refreshes the cache. Ignores corruption, which the group repairs, but fails on rows of a
    /// newer release.
    pub(in super::super) fn refresh(&self) -> Result<(), RowError> {
        match self.cache.refresh(self.groups.as_ref()) {
            Ok(_is_complete) => Ok(()),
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
        catch_up::latest(&self.decision_lock, self.groups(), &self.cache).await
    }

    /// Handles a leader-only catalog request.
    pub(in super::super) async fn handle_request(
        &self,
        meta_request: &MetaRequest,
    ) -> MetaResponse {
        match meta_request {
            MetaRequest::Catalog(request) => self.decide(request.clone(), None).await,
            MetaRequest::CatalogAs(request, permissions) => {
                self.decide(request.clone(), Some(permissions.clone()))
                    .await
            },
            MetaRequest::CatalogRevision => self.latest().await,
            MetaRequest::RecordUses(uses) => self.record_token_uses(uses).await,
            MetaRequest::CreateEncryptionKey => self.create_encryption_key().await,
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
        let mut guard = match self.decision_lock.acquire(self.groups()).await {
            Ok(guard) => guard,
            Err(rejection) => return rejection,
        };

        let result = match token_usage::last_use_writes(self.groups(), uses) {
            Ok(writes) if writes.is_empty() => guard.ensure_term(),
            Ok(writes) => guard.propose(writes).await,
            Err(error) => Err(MetaResponse::Failed(error.to_string())),
        };
        result.map_or_else(|rejection| rejection, |()| MetaResponse::Done)
    }

    /// Queues a change and waits for its outcome. The caller that holds the lock commits the queued
    /// changes of all callers.
    async fn decide(
        &self,
        request: CatalogRequest,
        permissions: Option<Permissions>,
    ) -> MetaResponse {
        let (response_tx, mut response_rx) = oneshot::channel();
        self.queue.lock().push_back(PendingChange {
            request,
            permissions,
            response_tx,
        });

        loop {
            let guard = tokio::select! {
                biased;
                answer = &mut response_rx => return answer.unwrap_or(MetaResponse::Unknown),
                turn = self.decision_lock.acquire(self.groups()) => turn,
            };
            match guard {
                Ok(mut guard) => self.commit_batch(&mut guard).await,
                Err(rejection) => return rejection,
            }

            match response_rx.try_recv() {
                Ok(response) => return response,
                // The lock holder was canceled mid-batch.
                Err(TryRecvError::Closed) => return MetaResponse::Unknown,
                Err(TryRecvError::Empty) => {},
            }
        }
    }

    async fn commit_batch(&self, guard: &mut DecisionGuard<'_>) {
        let mut batch = match self.begin() {
            Ok(batch) => batch,
            Err(reason) => {
                let changes: Vec<_> = self.queue.lock().drain(..).collect();
                for change in changes {
                    change
                        .response_tx
                        .send(MetaResponse::Failed(reason.clone()))
                        .unwrap_or_default();
                }
                return;
            },
        };

        let mut decisions = Vec::new();
        while decisions.len() < BATCH_SIZE {
            let Some(change) = self.next() else { break };
            let cached = self
                .cache
                .read(|cached| cached.previous_outcome(&change.request));
            let response = match cached {
                Some(outcome) => MetaResponse::Catalog(Ok(outcome)),
                None => {
                    match batch.decide(&change.request, change.permissions.as_ref(), (self.clock)())
                    {
                        Verdict::Decided(decisions) => MetaResponse::Catalog(decisions),
                        Verdict::Failed(error) => MetaResponse::Failed(error.to_string()),
                        Verdict::Deferred => {
                            self.queue.lock().push_front(change);
                            break;
                        },
                    }
                },
            };
            decisions.push((change.response_tx, response));
        }

        let writes = batch.finish();
        let commit_result = match writes {
            Ok(writes) if writes.is_empty() => guard.ensure_term(),
            Ok(writes) => guard.propose(writes).await,
            Err(error) => Err(MetaResponse::Failed(error.to_string())),
        };
        // The next refresh reports any error.
        drop(self.refresh());

        for (response_tx, response) in decisions {
            let response = commit_result
                .as_ref()
                .map_or_else(Clone::clone, |()| response);
            // A caller that stopped waiting will retry.
            response_tx.send(response).unwrap_or_default();
        }
    }

    fn begin(&self) -> Result<Batch<'_>, String> {
        let ledger = self.groups.as_ref();
        let is_complete = self.cache.refresh(ledger);
        if !is_complete.map_err(|error| error.to_string())? {
            return Err("this node's replica of the catalog is incomplete".to_owned());
        }
        let head = rows::head(ledger).map_err(|error| error.to_string())?;
        let catalog = self.cache.read(|cached| cached.catalog.clone());
        Ok(Batch::new(ledger, catalog, head))
    }

    /// Pops the next change whose caller is still waiting.
    fn next(&self) -> Option<PendingChange> {
        let mut queue = self.queue.lock();
        while let Some(change) = queue.pop_front() {
            if !change.response_tx.is_closed() {
                return Some(change);
            }
        }
        None
    }
}
