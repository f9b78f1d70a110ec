//! The walk of a lost-gateway sweep through a shard's table: whoever did not answer is asked by its actor, some at a time.

use std::sync::Arc;

use tracing::debug;
use umbel_core::{ids::ClientId, time::Tick};

use crate::{
    bookkeeping::gateway_sweep::GatewaySweep, device::Work, metrics::CommandKind, model::Refused,
    shard::Shard,
};

/// Records of a table that are looked at in one turn of the clockwork.
const LOOKS_MAX: usize = 20_000;

/// One turn: calls the clients of gateways that are gone, and walks on. `budget` is how many actors may be asked by all
/// shards in this turn.
pub(crate) fn turn(shard: &Arc<Shard>, now: Tick, budget: &mut usize) {
    let nodes = shard.common.nodes.as_ref();
    let until = now + shard.common.config.resync_within;
    shard.rolls.prolong_linked(nodes, until);
    for life in shard.rolls.newly_gone(nodes) {
        debug!(shard = %shard.id, gateway = %life, "a gateway is down; checking its clients");
        shard.rolls.call_gone(life);
    }
    for roll in shard.rolls.due(now) {
        walk(shard, &roll, budget);
        if roll.is_walked() {
            shard.rolls.end(&roll);
        }
    }
}

/// Doubts those who have not answered, as many as fit.
fn walk(shard: &Arc<Shard>, roll: &Arc<GatewaySweep>, budget: &mut usize) {
    let again = roll.take_again();
    for (index, client) in again.iter().enumerate() {
        if *budget == 0 || !doubt(shard, roll, client) {
            roll.put_back(again.get(index..).unwrap_or_default());
            return;
        }
        *budget -= 1;
    }
    if roll.is_walked() {
        return;
    }
    let number = shard.common.lives.number(roll.life);
    let mut cursor = roll.cursor();
    if cursor.is_none() && have_all_answered(shard, roll, number) {
        return roll.came_to(None, true);
    }
    let (clients, next) = shard.clients_of(number, cursor.as_ref(), LOOKS_MAX);
    for client in clients {
        if !roll.has_answered(&client) {
            if *budget == 0 || !doubt(shard, roll, &client) {
                roll.came_to(cursor, false);
                return;
            }
            *budget -= 1;
        }
        cursor = Some(client);
    }
    let is_last = next.is_none();
    roll.came_to(next, is_last);
}

/// Whether nobody is missing, as far as that can be told without a walk.
pub(crate) fn have_all_answered(shard: &Shard, roll: &GatewaySweep, life: u32) -> bool {
    let heads = shard.headcount.of(life);
    let Some(answered) = roll.answered(heads.present..=LOOKS_MAX) else {
        return false;
    };
    let is_here = |client: &&ClientId| shard.find(client).is_some_and(|slot| slot.life() == life);
    answered.iter().filter(is_here).count() == heads.present && shard.headcount.of(life) == heads
}

/// Asks a client's actor to look; false when it has to be asked later.
fn doubt(shard: &Arc<Shard>, roll: &Arc<GatewaySweep>, client: &ClientId) -> bool {
    let work = Work::Doubt(Arc::clone(roll));
    match shard.send(client, CommandKind::Timer, work) {
        Ok(_nobody_waits) => {
            roll.count_doubt();
            true
        },
        Err(why) => !shard.may_retry(why) || why == Refused::Unreadable,
    }
}
