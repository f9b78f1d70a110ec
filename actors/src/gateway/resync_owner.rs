//! What a gateway holds against what is recorded: the owner's side of a comparison.

use std::sync::Arc;

use umbel_core::{
    device::{DeviceRecord, Input, Link, Presence, Reason},
    ids::{ClientId, NodeId, SessionEpoch},
};

use super::rpc::{CompareDigest, Over, Resync, Resynced};
use crate::{
    bookkeeping::incarnations::{self, Life, Verdict},
    device::Work,
    fleet::LocalFleet,
    metrics::CommandKind,
    model::Refused,
    shard::Shard,
};

/// Whether a gateway holds just the connections that are recorded with it, all online. Then it has answered for them.
pub(crate) fn agrees(
    fleet: &LocalFleet,
    from: NodeId,
    summary: &CompareDigest,
) -> Result<bool, Refused> {
    let shard = fleet.numbered(summary.shard).ok_or(Refused::NotOwner)?;
    shard.still(summary.term)?;
    let life = Life {
        node: from,
        boot: summary.boot,
    };
    // The last word of one that has died since must not end the search for its clients.
    if incarnations::judge(life, shard.common.nodes.as_ref()) != Verdict::Alive {
        return Ok(false);
    }
    let unsettled = summary.unsettled.iter();
    let unsettled: Vec<_> = unsettled.filter_map(|client| shard.find(client)).collect();
    let without = unsettled.iter().map(|slot| slot.head());
    let number = shard.common.lives.number(life);
    let agrees = shard.headcount.digest(number, without) == summary.open;
    shard.still(summary.term)?;
    if agrees {
        shard.rolls.answer_all(life);
    }
    Ok(agrees)
}

pub(super) async fn compare(
    fleet: &LocalFleet,
    shard: &Arc<Shard>,
    from: NodeId,
    part: Resync,
) -> Result<Resynced, Refused> {
    let term = shard.term()?;
    if term != part.term {
        return Err(Refused::NotOwner);
    }
    let life = Life {
        node: from,
        boot: part.boot,
    };
    let until = shard.common.clock.tick() + shard.common.config.resync_within;
    let roll = if part.is_first {
        Some(shard.rolls.begin(life, part.round, until))
    } else {
        shard.rolls.find(life, part.round)
    };
    let mut resynced = Resynced::default();
    let Some(roll) = roll else {
        // What was said before was forgotten, or came too late.
        resynced.is_incomplete = true;
        return Ok(resynced);
    };
    roll.prolong(until);
    for client in &part.opening {
        shard.rolls.answer(life, client);
    }
    for (client, epoch) in part.connected {
        if fleet.shard(&client).id != shard.id {
            continue;
        }
        shard.rolls.answer(life, &client);
        match verdict(shard, &client, epoch)? {
            Held::Rightly => {},
            Held::InDoubt => resynced.is_incomplete |= !hear(shard, &client, epoch),
            Held::Wrongly { by_newer } => resynced.over.push(Over {
                client,
                epoch,
                by_newer,
            }),
        }
    }
    resynced.recorded = fleet.end_all(shard.id, part.ended).await;
    // A connection may only be called over by who owns it after looking.
    shard.still(term)?;
    if part.is_last && !resynced.is_incomplete {
        roll.close();
    }
    Ok(resynced)
}

/// A connection that a gateway holds.
enum Held {
    Rightly,
    /// It was called lost, and it is not.
    InDoubt,
    Wrongly {
        by_newer: bool,
    },
}

fn verdict(shard: &Shard, client: &ClientId, epoch: SessionEpoch) -> Result<Held, Refused> {
    // Nearly all are, and the records of a large fleet do not fit the cache of the store.
    if shard
        .find(client)
        .is_some_and(|slot| slot.is_online_as(epoch))
    {
        return Ok(Held::Rightly);
    }
    let Some(record) = shard.load_device(client)? else {
        return Ok(Held::Wrongly { by_newer: false });
    };
    let session = record.session.as_ref();
    let current = session.filter(|session| session.epoch == epoch);
    Ok(match current.map(|session| session.link) {
        Some(Link::Up) if is_called_lost(&record) => Held::InDoubt,
        Some(Link::Up) => Held::Rightly,
        Some(Link::Lost { .. }) => Held::InDoubt,
        Some(Link::Down { .. }) | None => Held::Wrongly {
            by_newer: session.is_some_and(|session| session.epoch > epoch),
        },
    })
}

fn is_called_lost(record: &DeviceRecord) -> bool {
    record.presence == Presence::Stale && record.reason == Reason::GatewayLost
}

/// Tells the machine that a connection is there after all; false when the device's actor is busy.
fn hear(shard: &Arc<Shard>, client: &ClientId, epoch: SessionEpoch) -> bool {
    let work = Work::Input(Box::new(Input::Heard { epoch }));
    shard.send(client, CommandKind::Timer, work).is_ok()
}
