//! Requests about relays and their devices. They are rows of the heartbeat table.

use serde::{Deserialize, Serialize};
use umbel_core::{
    device::{
        self, BRIDGE_PUBLISHER_PREFIX, Input, Presence, Relay, RelayStatus, RelayedMessage, Reply,
        Signal,
    },
    ids::{ClientId, DeviceId, NodeId, ShardId},
};

use crate::{
    bookkeeping::incarnations::NO_INCARNATION,
    device::Work,
    fleet::{LocalFleet, unexpected},
    metrics::CommandKind,
    model::Refused,
    rpc::{Rpc, Target},
};

/// The owner of this shard receives the messages of bridges to other brokers.
pub const INBOUND_BRIDGE_SHARD: ShardId = ShardId(0);

/// Returns the shard whose owner knows the status of a relay.
pub(super) fn relay_shard(fleet: &LocalFleet, relay: &Relay) -> ShardId {
    if is_bridge(relay) {
        INBOUND_BRIDGE_SHARD
    } else {
        fleet.shard(&relay.client).id
    }
}

fn is_bridge(relay: &Relay) -> bool {
    relay.epoch.is_none() && relay.client.as_str().starts_with(BRIDGE_PUBLISHER_PREFIX)
}

/// Applies a relayed message to its device's presence. Replies `false` if an app has the ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRelayed {
    pub device: DeviceId,
    pub message: RelayedMessage,
}

impl Rpc for RecordRelayed {
    type Reply = bool;

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<bool, Refused> {
        let client = ClientId::from(self.device);
        let signal = self.message.signal;
        let is_heartbeat = matches!(signal, Signal::Activity { .. } | Signal::Online { .. });
        let input = Input::Relayed(Box::new(self.message));
        fleet
            .common
            .meters
            .heartbeats
            .increment(is_heartbeat.into());

        let is_online = is_heartbeat && touch_if_online(fleet, &client);
        if is_online
            && matches!(signal, Signal::Activity { .. })
            && is_noop(fleet, &client, &input)?
        {
            return Ok(true);
        }

        let work = Work::Input(Box::new(input));
        match fleet
            .call_actor(&client, CommandKind::Connect, work, None)
            .await?
        {
            Some(Reply::Done) => {},
            Some(Reply::NotFound) => return Ok(false),
            Some(Reply::NotListed) => return Err(Refused::NotListed),
            other => return Err(unexpected(&client, other.as_ref())),
        }

        if is_heartbeat {
            touch_if_online(fleet, &client);
        }
        Ok(true)
    }
}

/// A cached state of an offline device must not move its `last_seen`.
fn touch_if_online(fleet: &LocalFleet, client: &ClientId) -> bool {
    fleet.shard(client).find(client).is_some_and(|slot| {
        slot.presence() == Presence::Online && slot.record_heartbeat(fleet.common.clock.tick())
    })
}

/// Most messages change nothing, and so need not queue for the device's actor.
fn is_noop(fleet: &LocalFleet, client: &ClientId, input: &Input) -> Result<bool, Refused> {
    let common = &fleet.common;
    Ok(fleet.client_view(client)?.is_some_and(|view| {
        let record = Some(view.record.as_ref());
        let now = common.clock.shared();
        let change = device::handle(client, record, input.clone(), now, &common.config.rules);
        matches!(change.record, device::RecordChange::Keep)
    }))
}

/// Reads the status of relays. The reply omits those whose status this node does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckRelays {
    pub relays: Vec<Relay>,
    /// Relays of offline devices. The reply omits disconnected clients, which saves reading their records.
    pub offline_device_relays: Vec<Relay>,
}

impl Rpc for CheckRelays {
    type Reply = Vec<(Relay, RelayStatus)>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let mut statuses = Vec::with_capacity(self.relays.len());
        let mut relays = self.offline_device_relays;
        relays.retain(|relay| may_be_up(fleet, relay));
        relays.extend(self.relays);

        for relay in relays {
            if let Some(status) = relay_status(fleet, &relay) {
                statuses.push((relay, status));
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(statuses)
    }
}

fn may_be_up(fleet: &LocalFleet, relay: &Relay) -> bool {
    let slot = fleet.shard(&relay.client).find(&relay.client);
    relay.epoch.is_none() || slot.is_some_and(|slot| slot.incarnation_id() != NO_INCARNATION)
}

fn relay_status(fleet: &LocalFleet, relay: &Relay) -> Option<RelayStatus> {
    let shard = fleet.shard_by_id(relay_shard(fleet, relay))?;
    let term = shard.term().ok()?;

    let slot = shard.find(&relay.client);
    let status = if relay.epoch.is_none() {
        let is_up = if is_bridge(relay) {
            fleet
                .common
                .gateways()?
                .is_bridge_connected(&relay.client)?
        } else {
            // A status device that has never reported takes no device offline.
            slot.is_none_or(|slot| slot.presence() != Presence::Offline)
        };
        if is_up {
            RelayStatus::Up(None)
        } else {
            RelayStatus::GONE
        }
    } else if let Some(epoch) = slot.and_then(|slot| slot.online_epoch()) {
        RelayStatus::Up(Some(epoch))
    } else {
        let record = shard.load_device(&relay.client).ok()?;
        record.as_deref().map_or(RelayStatus::GONE, RelayStatus::of)
    };

    shard.ensure_term(term).ok().map(|()| status)
}
