//! Work for a device that sleeps and has nothing to hold hot: a task instead of an actor.
//!
//! The gate of the device's slot knows of the turn and keeps what comes meanwhile, so order and bounds are those of an actor, and
//! so is what a panic leads to.

use std::{any::Any, panic::AssertUnwindSafe, sync::Arc};

use futures_util::FutureExt as _;

use super::{Command, cache::Hot, work};
use crate::shard::{Shard, slot::Slot, supervisor};

/// Works on a command, and on those that come meanwhile.
pub(crate) async fn run(shard: Arc<Shard>, slot: Arc<Slot>, first: Command) {
    let mut hot = Hot::default();
    let mut next = Some(first);
    while let Some(command) = next {
        // What a panic leaves behind is forgotten with the turn.
        let working = AssertUnwindSafe(work(&shard, &slot, command, &mut hot));
        match working.catch_unwind().await {
            Ok((permit, done)) => {
                // First the permit, then the answer: who was answered may ask again at once.
                next = shard.next_of_turn(permit);
                done.tell(&shard, &slot);
            },
            Err(panic) => {
                shard.common.meters.panics.increment(1);
                return supervisor::rest(&shard, &slot, told(panic.as_ref()));
            },
        }
    }
}

/// The words of a panic.
fn told(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("panic without a message")
}
