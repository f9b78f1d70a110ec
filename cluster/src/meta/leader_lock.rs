//! Decisions of the meta group's leader, one after the other.

use tokio::sync::{Mutex, MutexGuard};
use umbel_core::ids::{ShardId, Term};
use umbel_storage::{Refusal, Write, crash};

use super::{groups::Groups, messages::Answer, rows};

/// Where one kind of decisions is made.
#[derive(Default)]
pub(super) struct Desk(Mutex<Doubt>);

/// Whether the last decision may still be on its way: nobody waited for its outcome, or nobody knows it. The term goes on
/// over that if no majority answered for a moment only.
#[derive(Default)]
struct Doubt(bool);

/// The right to decide. Whatever was committed before is applied here.
pub(super) struct Turn<'a> {
    groups: &'a dyn Groups,
    term: Term,
    doubt: MutexGuard<'a, Doubt>,
}

impl Desk {
    /// Waits for its turn, if this node leads; else the answer says who might.
    ///
    /// All that was committed before this node's term is applied here while it has a term, and whatever is decided is
    /// decided in this turn: what is read is what is changed. The term fences what a successor did.
    pub(super) async fn turn<'a>(&'a self, groups: &'a dyn Groups) -> Result<Turn<'a>, Answer> {
        let doubt = self.0.lock().await;
        let Some(term) = groups.term(ShardId::META) else {
            return Err(Answer::NotLeader(groups.leader(ShardId::META)));
        };
        let mut turn = Turn {
            groups,
            term,
            doubt,
        };
        if turn.doubt.0 {
            // Behind it comes what was on its way: only then is the state the one that is changed.
            turn.propose(vec![rows::barrier()]).await?;
        }
        Ok(turn)
    }
}

impl Turn<'_> {
    /// Writes in this turn. Doubted until the outcome is known, so also if this future is dropped before.
    pub(super) async fn propose(&mut self, writes: Vec<Write>) -> Result<(), Answer> {
        self.doubt.0 = true;
        crash::point("meta.before");
        let outcome = self.groups.propose(ShardId::META, self.term, writes).await;
        crash::point("meta.after");
        self.doubt.0 = outcome == Err(Refusal::Unknown);
        outcome.map_err(|refusal| match refusal {
            Refusal::NotOwner => Answer::NotLeader(self.groups.leader(ShardId::META)),
            Refusal::Unknown => Answer::Unknown,
            Refusal::Busy | Refusal::StorageFull | Refusal::TooLarge | Refusal::Quarantined => {
                Answer::Failed(refusal.to_string())
            },
        })
    }

    /// An answer that rests on what was read holds only if this node still leads after it was made.
    pub(super) fn still(&self, answer: Answer) -> Answer {
        self.holds().map_or_else(|refused| refused, |()| answer)
    }

    /// The same for several answers.
    pub(super) fn holds(&self) -> Result<(), Answer> {
        if self.groups.term(ShardId::META) == Some(self.term) {
            Ok(())
        } else {
            Err(Answer::NotLeader(None))
        }
    }
}
