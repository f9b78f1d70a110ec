//! The place where changes are decided.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::oneshot::{self, error::TryRecvError};
use umbel_core::{ids::Name, time::Timestamp};
use umbel_storage::ReadError;

use super::{
    batch::{Batch, Verdict},
    catch_up,
    replica::Copy,
    rows, token_usage,
};
use crate::meta::{
    groups::Groups,
    leader_lock::{Desk, Turn},
    messages::{Answer, Ask, CatalogRequest},
    rows::RowError,
    service::Clock,
};

/// Changes that are written together; others come next.
const TOGETHER_MAX: usize = 64;

/// The rows, their copy in memory, and those who want to change them.
pub(in super::super) struct Keeper {
    groups: Arc<dyn Groups>,
    clock: Clock,
    copy: Copy,
    desk: Desk,
    /// In the order in which they came. Whoever waits no more has closed the channel.
    waiting: Mutex<VecDeque<Waiting>>,
}

struct Waiting {
    request: CatalogRequest,
    tell: oneshot::Sender<Answer>,
}

impl Keeper {
    /// Reads what is there. Rows that cannot be read yet come later.
    pub(in super::super) fn start(groups: Arc<dyn Groups>, clock: Clock) -> Result<Self, RowError> {
        let keeper = Self {
            groups,
            clock,
            copy: Copy::default(),
            desk: Desk::default(),
            waiting: Mutex::default(),
        };
        keeper.refresh()?;
        Ok(keeper)
    }

    pub(super) fn groups(&self) -> &dyn Groups {
        self.groups.as_ref()
    }

    pub(super) fn desk(&self) -> &Desk {
        &self.desk
    }

    pub(super) fn copy(&self) -> &Copy {
        &self.copy
    }

    /// Takes newer rows into the copy. Damage is repaired by the group; a newer release's rows cannot be.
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

    /// The number of the last change, if this node leads.
    pub(super) async fn latest(&self) -> Answer {
        catch_up::latest(&self.desk, self.groups(), &self.copy).await
    }

    /// Does what only the leader can, if this node leads.
    pub(in super::super) async fn answer(&self, ask: &Ask) -> Answer {
        match ask {
            Ask::Catalog(request) => self.decide(request.clone()).await,
            Ask::CatalogRevision => self.latest().await,
            Ask::Uses(uses) => self.note_uses(uses).await,
            Ask::Seal => self.make_sealing_key().await,
            Ask::Command(_) | Ask::Observe | Ask::Order { .. } | Ask::Revoke(_) => {
                Answer::Failed("not a catalog request".to_owned())
            },
        }
    }

    /// Notes when tokens were used last, if this node leads.
    pub(in super::super) async fn note_uses(&self, uses: &[(Name, Timestamp)]) -> Answer {
        let mut turn = match self.desk.turn(self.groups()).await {
            Ok(turn) => turn,
            Err(refused) => return refused,
        };
        let noted = match token_usage::noted(self.groups(), uses) {
            Ok(writes) if writes.is_empty() => turn.holds(),
            Ok(writes) => turn.propose(writes).await,
            Err(error) => Err(Answer::Failed(error.to_string())),
        };
        noted.map_or_else(|refused| refused, |()| Answer::Done)
    }

    /// Decides a change, if this node leads. Whoever has the turn decides for all who came until then.
    async fn decide(&self, request: CatalogRequest) -> Answer {
        let (tell, mut told) = oneshot::channel();
        self.waiting.lock().push_back(Waiting { request, tell });
        loop {
            let turn = tokio::select! {
                biased;
                answer = &mut told => return answer.unwrap_or(Answer::Unknown),
                turn = self.desk.turn(self.groups()) => turn,
            };
            match turn {
                Ok(mut turn) => self.decide_together(&mut turn).await,
                Err(refused) => return refused,
            }
            match told.try_recv() {
                Ok(answer) => return answer,
                // Whoever had the turn went away in the middle of it.
                Err(TryRecvError::Closed) => return Answer::Unknown,
                Err(TryRecvError::Empty) => {},
            }
        }
    }

    async fn decide_together(&self, turn: &mut Turn<'_>) {
        let mut batch = match self.begin() {
            Ok(batch) => batch,
            Err(why) => {
                let waiting: Vec<_> = self.waiting.lock().drain(..).collect();
                for one in waiting {
                    one.tell
                        .send(Answer::Failed(why.clone()))
                        .unwrap_or_default();
                }
                return;
            },
        };
        let mut decided = Vec::new();
        while decided.len() < TOGETHER_MAX {
            let Some(one) = self.next() else { break };
            let known = self.copy.read(|known| known.remembered(&one.request));
            let answer = match known {
                Some(outcome) => Answer::Catalog(Ok(outcome)),
                None => match batch.decide(&one.request, (self.clock)()) {
                    Verdict::Decided(decided) => Answer::Catalog(decided),
                    Verdict::Failed(error) => Answer::Failed(error.to_string()),
                    Verdict::Later => {
                        self.waiting.lock().push_front(one);
                        break;
                    },
                },
            };
            decided.push((one.tell, answer));
        }
        let writes = batch.finish();
        let done = match writes {
            Ok(writes) if writes.is_empty() => turn.holds(),
            Ok(writes) => turn.propose(writes).await,
            Err(error) => Err(Answer::Failed(error.to_string())),
        };
        // What is wrong with the rows is told to whoever reads them next.
        drop(self.refresh());
        for (tell, answer) in decided {
            let answer = done.as_ref().map_or_else(Clone::clone, |()| answer);
            // Whoever is gone asks again.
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

    /// The next one who still waits.
    fn next(&self) -> Option<Waiting> {
        let mut waiting = self.waiting.lock();
        while let Some(one) = waiting.pop_front() {
            if !one.tell.is_closed() {
                return Some(one);
            }
        }
        None
    }
}
