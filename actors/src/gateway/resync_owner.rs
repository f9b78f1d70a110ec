//! Owner side of reconciling a gateway's connections with the records.

use std::sync::Arc;

use umbel_core::{
    device::{DeviceRecord, Input, Link, Presence, Reason},
    ids::{ClientId, NodeId, SessionEpoch},
};

use super::rpc::{CompareDigest, Resync, ResyncResponse, StaleConnection};
use crate::{
    bookkeeping::incarnations::{self, Incarnation, Liveness},
    device::Work,
    fleet::LocalFleet,
    metrics::CommandKind,
    model::Refused,
    shard::Shard,
};

/// Returns `true` and confirms all clients if the gateway's digest matches its recorded, online
/// connections.
pub(crate) fn digest_matches(
    fleet: &LocalFleet,
    from: NodeId,
    summary: &CompareDigest,
) -> Result<bool, Refused> {
    let shard = fleet.shard_by_id(summary.shard).ok_or(Refused::NotOwner)?;
    shard.ensure_term(summary.term)?;
    let life = Incarnation {
        node: from,
        boot: summary.boot,
    };
    // A late message from a dead gateway must not cancel the sweep of its clients.
    if incarnations::check_liveness(life, shard.common.nodes.as_ref()) != Liveness::Alive {
        return Ok(false);
    }
    let unsettled = summary.unsettled.iter();
    let unsettled: Vec<_> = unsettled.filter_map(|client| shard.find(client)).collect();
    let without = unsettled.iter().map(|slot| slot.client_entry());
    let number = shard.common.lives.intern(life);
    let agrees = shard.headcount.digest(number, without) == summary.open;
    shard.ensure_term(summary.term)?;
    if agrees {
        shard.rolls.confirm_all(life);
    }
    Ok(agrees)
}

pub(super) async fn compare(
    fleet: &LocalFleet,
    shard: &Arc<Shard>,
    from: NodeId,
    part: Resync,
) -> Result<ResyncResponse, Refused> {
    let term = shard.term()?;
    if term != part.term {
        return Err(Refused::NotOwner);
    }
    let life = Incarnation {
        node: from,
        boot: part.boot,
    };
    let until = shard.common.clock.tick() + shard.common.config.resync_within;
    let roll = if part.is_first {
        Some(shard.rolls.begin(life, part.round, until))
    } else {
        shard.rolls.find(life, part.round)
    };
    let mut resynced = ResyncResponse::default();
    let Some(roll) = roll else {
        // The earlier parts were discarded or arrived too late.
        resynced.is_incomplete = true;
        return Ok(resynced);
    };
    roll.prolong(until);
    for client in &part.opening {
        shard.rolls.confirm(life, client);
    }
    for (client, epoch) in part.connected {
        if fleet.shard(&client).id != shard.id {
            continue;
        }
        shard.rolls.confirm(life, &client);
        match verdict(shard, &client, epoch)? {
            RecordedState::Current => {},
            RecordedState::MarkedLost => {
                resynced.is_incomplete |= !confirm_alive(shard, &client, epoch);
            },
            RecordedState::Ended { by_newer } => resynced.over.push(StaleConnection {
                client,
                epoch,
                by_newer,
            }),
        }
    }
    resynced.recorded = fleet.record_disconnects(shard.id, part.ended).await;
    // Only a node that is still the owner after reading may declare a connection ended.
    shard.ensure_term(term)?;
    if part.is_last && !resynced.is_incomplete {
        roll.close();
    }
    Ok(resynced)
}

/// The recorded state of a connection that a gateway holds.
enum RecordedState {
    Current,
    /// Marked as lost, although it exists.
    MarkedLost,
    Ended {
        by_newer: bool,
    },
}

fn verdict(
    shard: &Shard,
    client: &ClientId,
    epoch: SessionEpoch,
) -> Result<RecordedState, Refused> {
    // Fast path for nearly all connections. A large fleet's records do not fit the store's cache.
    if shard
        .find(client)
        .is_some_and(|slot| slot.is_online_as(epoch))
    {
        return Ok(RecordedState::Current);
    }
    let Some(record) = shard.load_device(client)? else {
        return Ok(RecordedState::Ended { by_newer: false });
    };
    let session = record.session.as_ref();
    let current = session.filter(|session| session.epoch == epoch);
    Ok(match current.map(|session| session.link) {
        Some(Link::Up) if is_marked_lost(&record) => RecordedState::MarkedLost,
        Some(Link::Up) => RecordedState::Current,
        Some(Link::Lost { .. }) => RecordedState::MarkedLost,
        Some(Link::Down { .. }) | None => RecordedState::Ended {
            by_newer: session.is_some_and(|session| session.epoch > epoch),
        },
    })
}

fn is_marked_lost(record: &DeviceRecord) -> bool {
    record.presence == Presence::Stale && record.reason == Reason::GatewayLost
}

/// Reports to the state machine that a connection is alive. Returns `false` if the actor is busy.
fn confirm_alive(shard: &Arc<Shard>, client: &ClientId, epoch: SessionEpoch) -> bool {
    let work = Work::Input(Box::new(Input::Heard { epoch }));
    shard.send(client, CommandKind::Timer, work).is_ok()
}
