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

/// Runs one tick: starts sweeps for dead gateways and advances the due ones. `checks_left` is the number
/// of actors that all shards together may still message in this tick.
pub(crate) fn run_tick(shard: &Arc<Shard>, now: Tick, checks_left: &mut usize) {
    let nodes = shard.common.nodes.as_ref();
    let deadline = now + shard.common.config.resync_timeout;
    shard.sweeps.prolong_linked(nodes, deadline);
    for incarnation in shard.sweeps.newly_gone(nodes) {
        debug!(shard = %shard.id, gateway = %incarnation, "a gateway is down; checking its clients");
        shard.sweeps.sweep_gone(incarnation);
    }

    for sweep in shard.sweeps.due(now) {
        advance_sweep(shard, &sweep, checks_left);
        if sweep.is_scanned() {
            shard.sweeps.end(&sweep);
        }
    }
}

/// Sends checks to unconfirmed clients, within the budget.
fn advance_sweep(shard: &Arc<Shard>, sweep: &Arc<GatewaySweep>, checks_left: &mut usize) {
    let retries = sweep.take_retries();
    for (index, client) in retries.iter().enumerate() {
        if *checks_left == 0 || !request_check(shard, sweep, client) {
            sweep.put_back(retries.get(index..).unwrap_or_default());
            return;
        }
        *checks_left -= 1;
    }

    if sweep.is_scanned() {
        return;
    }
    let incarnation_id = shard.common.incarnations.intern(sweep.incarnation);
    let mut cursor = sweep.cursor();
    if cursor.is_none() && are_all_confirmed(shard, sweep, incarnation_id) {
        return sweep.set_cursor(None, true);
    }

    // The scan of a large shard takes milliseconds, and would be repeated in the next tick.
    if *checks_left == 0 {
        return;
    }
    let (clients, next_cursor) =
        shard.clients_on_gateway(incarnation_id, cursor.as_ref(), SLOTS_PER_TICK_MAX);
    for client in clients {
        if !sweep.is_client_confirmed(&client) {
            if *checks_left == 0 || !request_check(shard, sweep, &client) {
                sweep.set_cursor(cursor, false);
                return;
            }
            *checks_left -= 1;
        }
        cursor = Some(client);
    }

    let is_last = next_cursor.is_none();
    sweep.set_cursor(next_cursor, is_last);
}

/// Returns true if the counts alone show that all clients are confirmed.
pub(crate) fn are_all_confirmed(shard: &Shard, sweep: &GatewaySweep, incarnation_id: u32) -> bool {
    let counts = shard.gateway_counts.get(incarnation_id);
    let Some(confirmed) = sweep.confirmed_clients(counts.client_count..=SLOTS_PER_TICK_MAX) else {
        return false;
    };
    let is_on_gateway = |client: &&ClientId| {
        shard
            .find(client)
            .is_some_and(|slot| slot.incarnation_id() == incarnation_id)
    };
    confirmed.iter().filter(is_on_gateway).count() == counts.client_count
        && shard.gateway_counts.get(incarnation_id) == counts
}

/// Asks a client's actor to check its connection. Returns false if the caller must retry later.
fn request_check(shard: &Arc<Shard>, sweep: &Arc<GatewaySweep>, client: &ClientId) -> bool {
    let work = Work::CheckConnection(Arc::clone(sweep));
    match shard.send(client, CommandKind::Timer, work) {
        Ok(_reply) => {
            sweep.count_check();
            true
        },
        Err(error) => !shard.may_retry(error) || error == Refused::Unreadable,
    }
}
