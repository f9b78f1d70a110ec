//! Scans a shard for the clients of a lost gateway. The actors of unconfirmed clients check their
//! connections, in batches.

use std::sync::Arc;

use tracing::debug;
use umbel_core::{ids::ClientId, time::Tick};

use crate::{
    bookkeeping::gateway_sweep::GatewaySweep, device::Work, metrics::CommandKind, model::Refused,
    shard::Shard,
};

/// Maximum number of slots scanned per maintenance tick.
const SLOTS_PER_TICK_MAX: usize = 20_000;

/// Runs one tick: starts sweeps for dead gateways and advances the due ones. `budget` is the number
/// of actors that all shards together may still message in this tick.
pub(crate) fn run_tick(shard: &Arc<Shard>, now: Tick, budget: &mut usize) {
    let nodes = shard.common.nodes.as_ref();
    let until = now + shard.common.config.resync_within;
    shard.rolls.prolong_linked(nodes, until);
    for life in shard.rolls.newly_gone(nodes) {
        debug!(shard = %shard.id, gateway = %life, "a gateway is down; checking its clients");
        shard.rolls.sweep_gone(life);
    }
    for roll in shard.rolls.due(now) {
        advance_sweep(shard, &roll, budget);
        if roll.is_scanned() {
            shard.rolls.end(&roll);
        }
    }
}

/// Sends checks to unconfirmed clients, within the budget.
fn advance_sweep(shard: &Arc<Shard>, roll: &Arc<GatewaySweep>, budget: &mut usize) {
    let again = roll.take_retries();
    for (index, client) in again.iter().enumerate() {
        if *budget == 0 || !request_check(shard, roll, client) {
            roll.put_back(again.get(index..).unwrap_or_default());
            return;
        }
        *budget -= 1;
    }
    if roll.is_scanned() {
        return;
    }
    let number = shard.common.lives.intern(roll.life);
    let mut cursor = roll.cursor();
    if cursor.is_none() && are_all_confirmed(shard, roll, number) {
        return roll.set_cursor(None, true);
    }
    let (clients, next) = shard.clients_of(number, cursor.as_ref(), SLOTS_PER_TICK_MAX);
    for client in clients {
        if !roll.is_client_confirmed(&client) {
            if *budget == 0 || !request_check(shard, roll, &client) {
                roll.set_cursor(cursor, false);
                return;
            }
            *budget -= 1;
        }
        cursor = Some(client);
    }
    let is_last = next.is_none();
    roll.set_cursor(next, is_last);
}

/// Returns true if the counts alone show that all clients are confirmed.
pub(crate) fn are_all_confirmed(shard: &Shard, roll: &GatewaySweep, life: u32) -> bool {
    let heads = shard.headcount.get(life);
    let Some(answered) = roll.confirmed_clients(heads.present..=SLOTS_PER_TICK_MAX) else {
        return false;
    };
    let is_here = |client: &&ClientId| {
        shard
            .find(client)
            .is_some_and(|slot| slot.incarnation_id() == life)
    };
    answered.iter().filter(is_here).count() == heads.present && shard.headcount.get(life) == heads
}

/// Asks a client's actor to check its connection. Returns false if the caller must retry later.
fn request_check(shard: &Arc<Shard>, roll: &Arc<GatewaySweep>, client: &ClientId) -> bool {
    let work = Work::CheckConnection(Arc::clone(roll));
    match shard.send(client, CommandKind::Timer, work) {
        Ok(_nobody_waits) => {
            roll.count_check();
            true
        },
        Err(why) => !shard.may_retry(why) || why == Refused::Unreadable,
    }
}
