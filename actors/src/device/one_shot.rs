//! Runs commands of a sleeping device in a task instead of an actor, when there is nothing to
//! cache.
//!
//! The slot's gate queues commands that arrive meanwhile, so ordering, limits and panic handling
//! match those of an actor.

use std::{any::Any, panic::AssertUnwindSafe, sync::Arc};

use futures_util::FutureExt as _;

use super::{Command, cache::DeviceCache, work};
use crate::shard::{Shard, slot::Slot, supervisor};

/// Executes a command and any that arrive meanwhile.
pub(crate) async fn run(shard: Arc<Shard>, slot: Arc<Slot>, first_command: Command) {
    let mut cache = DeviceCache::default();
    let mut next_command = Some(first_command);
    while let Some(command) = next_command {
        // After a panic, the state is dropped with the task.
        let future = AssertUnwindSafe(work(&shard, &slot, command, &mut cache));
        match future.catch_unwind().await {
            Ok((permit, completion)) => {
                // Release the permit before responding, because the caller may send its next
                // request immediately.
                next_command = shard.next_task_command(permit);
                completion.respond(&shard, &slot);
            },
            Err(panic) => {
                shard.common.meters.panics.increment(1);
                return supervisor::restart_or_quarantine(
                    &shard,
                    &slot,
                    panic_message(panic.as_ref()),
                );
            },
        }
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("panic without a message")
}
