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
    gateway: NodeId,
    summary: &CompareDigest,
) -> Result<bool, Refused> {
    let shard = fleet.shard_by_id(summary.shard).ok_or(Refused::NotOwner)?;
    shard.ensure_term(summary.term)?;

    let incarnation = Incarnation {
        node: gateway,
        boot: summary.boot,
    };
    // A late message from a dead gateway must not cancel the sweep of its clients.
    if incarnations::check_liveness(incarnation, shard.common.nodes.as_ref()) != Liveness::Alive {
        return Ok(false);
    }

    let excluded_clients = summary.excluded_clients.iter();
    let excluded_clients: Vec<_> = excluded_clients
        .filter_map(|client| shard.find(client))
        .collect();
    let excluded_entries = excluded_clients.iter().map(|slot| slot.client_entry());
    let incarnation_id = shard.common.incarnations.intern(incarnation);
    let is_match = shard
        .gateway_counts
        .digest(incarnation_id, excluded_entries)
        == summary.digest;

    shard.ensure_term(summary.term)?;
    if is_match {
        shard.sweeps.confirm_all(incarnation);
    }
    Ok(is_match)
}

pub(super) async fn compare(
    fleet: &LocalFleet,
    shard: &Arc<Shard>,
    gateway: NodeId,
    chunk: Resync,
) -> Result<ResyncResponse, Refused> {
    let term = shard.term()?;
    if term != chunk.term {
        return Err(Refused::NotOwner);
    }

    let incarnation = Incarnation {
        node: gateway,
        boot: chunk.boot,
    };
    let deadline = shard.common.clock.tick() + shard.common.config.resync_timeout;
    let sweep = if chunk.is_first {
        Some(shard.sweeps.begin(incarnation, chunk.round, deadline))
    } else {
        shard.sweeps.find(incarnation, chunk.round)
    };

    let mut response = ResyncResponse::default();
    let Some(sweep) = sweep else {
        // The earlier parts were discarded or arrived too late.
        response.is_incomplete = true;
        return Ok(response);
    };
    sweep.prolong(deadline);

    for client in &chunk.connecting {
        shard.sweeps.confirm(incarnation, client);
    }
    for (client, epoch) in chunk.connected {
        if fleet.shard(&client).id != shard.id {
            continue;
        }
        shard.sweeps.confirm(incarnation, &client);
        match recorded_state(shard, &client, epoch)? {
            RecordedState::Current => {},
            RecordedState::MarkedLost => {
                response.is_incomplete |= !confirm_alive(shard, &client, epoch);
            },
            RecordedState::Ended {
                is_superseded: by_newer,
            } => response.stale_connections.push(StaleConnection {
                client,
                epoch,
                taken_over: by_newer,
            }),
        }
    }

    // The gateway retries a disconnect that cannot be recorded now. If the sweep marked the
    // connection as lost meanwhile, a reconnect would cancel its will.
    for (client, _) in &chunk.disconnects {
        shard.sweeps.confirm(incarnation, client);
    }
    response.recorded = fleet.record_disconnects(shard.id, chunk.disconnects).await;

    // Only a node that is still the owner after reading may declare a connection ended.
    shard.ensure_term(term)?;
    if chunk.is_last && !response.is_incomplete {
        sweep.close();
    }
    Ok(response)
}

/// The recorded state of a connection that a gateway holds.
enum RecordedState {
    Current,
    /// Marked as lost, although it exists.
    MarkedLost,
    Ended {
        is_superseded: bool,
    },
}

fn recorded_state(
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
        return Ok(RecordedState::Ended {
            is_superseded: false,
        });
    };
    let session = record.session.as_ref();
    let current_session = session.filter(|session| session.epoch == epoch);

    Ok(match current_session.map(|session| session.link) {
        Some(Link::Up) if is_marked_lost(&record) => RecordedState::MarkedLost,
        Some(Link::Up) => RecordedState::Current,
        Some(Link::Lost { .. }) => RecordedState::MarkedLost,
        Some(Link::Down { .. }) | None => RecordedState::Ended {
            is_superseded: session.is_some_and(|session| session.epoch > epoch),
        },
    })
}

fn is_marked_lost(record: &DeviceRecord) -> bool {
    record.presence == Presence::Stale && record.reason == Reason::GatewayLost
}

/// Reports to the state machine that a connection is alive. Returns `false` if the actor is busy.
fn confirm_alive(shard: &Arc<Shard>, client: &ClientId, epoch: SessionEpoch) -> bool {
    let work = Work::Input(Box::new(Input::Activity { epoch }));
    shard.send(client, CommandKind::Timer, work).is_ok()
}
