//! Interface for durable, ordered writes.
//!
//! `cluster` implements it with Raft, and [`crate::memory`] in memory for tests. Actors and
//! protocol front ends depend only on this trait.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use thiserror::Error;
use tokio::sync::oneshot;
use umbel_core::ids::{ShardId, Term};

use crate::table::{Pairs, ReadError, Table, Write};

/// The reason why a write was rejected or has an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// This node does not own the shard in that term (any more): nothing was written.
    #[error("this node does not own the shard")]
    NotOwner,
    /// The shard's queue is full: nothing was written; try again later.
    #[error("the shard is busy")]
    Busy,
    /// The disk is full. Nothing was written. Reads still work.
    #[error("the disk is full")]
    StorageFull,
    /// The writes exceed the maximum log entry size. Nothing was written, and a retry cannot
    /// succeed.
    #[error("the command is too large")]
    TooLarge,
    /// The shard is damaged and quarantined: nothing was written.
    #[error("the shard is quarantined")]
    Quarantined,
    /// The node is shutting down or the response was lost. The write may still become durable.
    #[error("the outcome is unknown")]
    Unknown,
}

/// Resolves when a write is durable (committed and applied), or was refused.
#[derive(Debug)]
pub struct Receipt(State);

#[derive(Debug)]
enum State {
    Ready(Result<(), ProposeError>),
    Waiting(oneshot::Receiver<Result<(), ProposeError>>),
}

impl Receipt {
    /// Creates a receipt that is already resolved.
    pub fn ready(outcome: Result<(), ProposeError>) -> Self {
        Self(State::Ready(outcome))
    }

    /// Creates a receipt and the sender that resolves it. Dropping the sender yields
    /// [`ProposeError::Unknown`].
    pub fn pending() -> (oneshot::Sender<Result<(), ProposeError>>, Self) {
        let (sender, receiver) = oneshot::channel();
        (sender, Self(State::Waiting(receiver)))
    }
}

impl Future for Receipt {
    type Output = Result<(), ProposeError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            State::Ready(outcome) => Poll::Ready(*outcome),
            State::Waiting(receiver) => Pin::new(receiver)
                .poll(cx)
                .map(|received| received.unwrap_or(Err(ProposeError::Unknown))),
        }
    }
}

/// Finishes work that the next owner of a shard would repeat. It must limit its own duration. The
/// ledger keeps the returned guard until the transfer has succeeded or failed.
pub type TransferHook =
    Box<dyn Fn(ShardId) -> Pin<Box<dyn Future<Output = TransferGuard> + Send>> + Send + Sync>;

/// See [`TransferHook`].
pub type TransferGuard = Box<dyn Send>;

/// Durable, ordered writes and local reads for the shards of this node.
///
/// Writes that one task proposes to one shard are applied in proposal order. Once a receipt
/// resolves to `Ok`, [`Ledger::get`] sees its writes.
pub trait Ledger: Send + Sync + 'static {
    /// Number of shards in the cluster.
    fn shards(&self) -> u16;

    /// The term in which this node owns the shard. `None` until all earlier commits are applied
    /// locally.
    fn term(&self, shard: ShardId) -> Option<Term>;

    /// Returns `true` if this node is still the leader, even with an expired lease. It can then
    /// regain ownership in the same term.
    fn leads(&self, shard: ShardId) -> bool {
        self.term(shard).is_some()
    }

    /// Returns `true` if this node has a readable replica of the shard, as leader or follower.
    fn hosts(&self, shard: ShardId) -> bool {
        self.term(shard).is_some()
    }

    /// Returns `true` if the local replica is unreadable now, and this node is going to start it again.
    fn is_rebuilding(&self, _shard: ShardId) -> bool {
        false
    }

    /// Sets the hook that runs before each planned transfer of ownership, while the shard still accepts
    /// writes. Later calls are ignored.
    fn set_transfer_hook(&self, _hook: TransferHook) {}

    /// Commits the writes atomically. A stale term is rejected with [`ProposeError::NotOwner`].
    fn propose(&self, shard: ShardId, term: Term, writes: Vec<Write>) -> Receipt;

    /// The value of a key in the state applied so far.
    fn get(&self, shard: ShardId, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError>;

    /// Up to `limit` pairs whose key begins with `prefix` and is greater than `after`, in key order.
    fn scan(
        &self,
        shard: ShardId,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Pairs, ReadError>;
}
