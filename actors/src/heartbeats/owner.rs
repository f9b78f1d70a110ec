//! Owner side of heartbeats. A heartbeat updates a timestamp, and wakes the actor only if the
//! record changes.

use umbel_core::{
    device::{Announcement, Health, Heartbeat, Input, Reply},
    ids::{ClientId, DeviceId},
};

use super::model::{HeartbeatAck, HeartbeatPayload};
use crate::{
    configurations::status::configuration,
    device::Work,
    fleet::{LocalFleet, unexpected},
    metrics::CommandKind,
    model::Refused,
};

impl LocalFleet {
    /// Records a heartbeat and its optional payload. Returns `None` if the device does not exist.
    pub(crate) async fn heartbeat(
        &self,
        device: &DeviceId,
        heartbeat: Heartbeat,
        body: Option<String>,
    ) -> Result<Option<HeartbeatAck>, Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        let term = shard.term_for(&client)?;
        let common = &self.common;

        let slot = shard.find(&client);
        let is_recorded = slot.is_some_and(|slot| {
            slot.record_heartbeat(common.clock.tick()) && !slot.must_record_heartbeat()
        });
        if !is_recorded {
            let work = Work::Input(Box::new(Input::Heartbeat(heartbeat)));
            let reply = self.call_actor(&client, CommandKind::Connect, work, None);
            match reply.await? {
                Some(Reply::Done) => drop(self.touch_slot(&client)),
                Some(Reply::NotFound) => return Ok(None),
                Some(Reply::NotListed) => return Err(Refused::NotListed),
                other => return Err(unexpected(&client, other.as_ref())),
            }
        }

        common.meters.heartbeats.increment(1);
        let is_dropped = body.is_some_and(|body| {
            let now = common.clock.shared();
            let previous = shard
                .last_heartbeats
                .get(&client)
                .map(|payload| payload.json);
            let health = Health::if_changed(previous.as_deref(), &body);
            let payload = HeartbeatPayload {
                at: now,
                json: body,
            };
            let is_stored =
                shard
                    .last_heartbeats
                    .insert(&client, payload, &common.heartbeat_permits);

            // Without the previous body, every heartbeat would look like a change.
            if let Some(health) = health.filter(|_| is_stored)
                && let Some(observer) = common.feed.observer.get()
            {
                observer.health_changed(&client, &health, now);
            }
            !is_stored
        });

        let configuration = configuration(shard, &client)?;
        shard.ensure_term_for(&client, term)?;
        Ok(Some(HeartbeatAck {
            configuration,
            is_payload_dropped: is_dropped,
        }))
    }

    /// Applies a presence announcement.
    pub(super) async fn announce(
        &self,
        device: &DeviceId,
        announcement: Announcement,
    ) -> Result<(), Refused> {
        let client = ClientId::from(device.clone());
        let input = Input::Announced(announcement);
        let reply = self.call_actor(
            &client,
            CommandKind::Connect,
            Work::Input(Box::new(input)),
            None,
        );
        reply.await.map(drop)
    }

    /// The payload of the device's last heartbeat that had one.
    pub(crate) fn last_heartbeat_payload(
        &self,
        device: &DeviceId,
    ) -> Result<Option<HeartbeatPayload>, Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        shard.term_for(&client)?;
        Ok(shard.last_heartbeats.get(&client))
    }
}
