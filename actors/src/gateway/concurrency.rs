//! Concurrency limiter of a gateway: so many connects at once for each shard.
//!
//! A fleet that comes back at once is more than owners commit in the time in which a client is told. If all were let in
//! together, all would be slow together, and some given up after the work was done. So only so many connects are under
//! way from one gateway to one shard, and fewer when its owner is slow or has no time; the others wait in the order in which
//! they came. A shard that stands still keeps nobody else waiting.

use std::time::Duration;

use umbel_core::ids::ShardId;

use crate::{
    bookkeeping::congestion::{CongestionWindow, PATIENCE, Sizes, Turn},
    model::Refused,
};

/// Connects under way from this gateway, over all shards: with commits of fifty milliseconds, twenty thousand a second.
const CONNECTS_MAX: usize = 1_024;
/// At least so many for each shard, however many there are: the next log entry takes them together.
const SHARD_MIN: usize = 8;
/// A connect that takes longer says that there are too many.
const QUICK: Duration = Duration::from_secs(1);
/// Ends of connections under way one by one, over all shards. Whatever goes beyond is told together, which costs less …
const ENDS_MAX: usize = 256;
/// … so a shard has no more than it needs for clients that come and go.
const SHARD_ENDS_MIN: usize = 2;

/// The turns of a gateway, by shard.
pub(crate) struct Turns {
    shards: Vec<CongestionWindow>,
    patience: Duration,
}

impl Turns {
    /// For connects.
    pub(crate) fn of_connects(shards: usize) -> Self {
        let each = each(CONNECTS_MAX, shards, SHARD_MIN);
        let sizes = Sizes {
            min: 1,
            quick: QUICK,
            ..Sizes::fixed(each)
        };
        Self::new(shards, sizes)
    }

    /// For ends of connections.
    pub(crate) fn of_ends(shards: usize) -> Self {
        Self::new(shards, Sizes::fixed(each(ENDS_MAX, shards, SHARD_ENDS_MIN)))
    }

    fn new(shards: usize, sizes: Sizes) -> Self {
        Self {
            shards: (0..shards).map(|_| CongestionWindow::new(sizes)).collect(),
            patience: PATIENCE,
        }
    }

    /// Waits for a turn.
    pub(crate) async fn take(&self, shard: ShardId) -> Result<Option<Turn<'_>>, Refused> {
        let Some(turns) = self.shards.get(usize::from(shard.0)) else {
            return Ok(None);
        };
        let turn = turns.take(self.patience).await;
        turn.map(Some).ok_or(Refused::Overloaded)
    }

    /// A turn, if one is free.
    pub(crate) fn try_take(&self, shard: ShardId) -> Option<Turn<'_>> {
        self.shards.get(usize::from(shard.0))?.try_take()
    }
}

/// Turns of each shard.
fn each(all: usize, shards: usize, min: usize) -> u16 {
    let each = (all / shards.max(1)).max(min);
    u16::try_from(each).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::poll;

    use super::*;

    #[tokio::test]
    async fn f22_who_waits_for_a_turn_for_too_long_is_told_to_try_again_and_other_shards_go_on() {
        let mut turns = Turns::of_connects(256);
        let mut taken = Vec::new();
        for _ in 0..SHARD_MIN {
            taken.push(turns.take(ShardId(0)).await.expect("free"));
        }
        assert!(turns.take(ShardId(1)).await.is_ok(), "another shard");
        let mut next = Box::pin(turns.take(ShardId(0)));
        assert!(poll!(&mut next).is_pending());
        taken.pop();
        taken.push(next.await.expect("given back"));

        drop(taken);

        turns.patience = Duration::ZERO;
        let mut taken = Vec::new();
        while let Ok(turn) = turns.take(ShardId(0)).await {
            taken.push(turn);
        }
        assert_eq!(taken.len(), SHARD_MIN);
        let refused = turns.take(ShardId(0)).await.err();
        assert_eq!(refused, Some(Refused::Overloaded));
    }
}
