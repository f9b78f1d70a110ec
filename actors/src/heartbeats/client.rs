//! Heartbeats of devices without a connection, wherever their owner is.

use futures_util::future::join_all;
use tokio::time::Instant;
use umbel_core::{
    device::{Announcement, Heartbeat},
    ids::{DeviceId, NodeId},
};
use umbel_storage::PeerError;

use super::{
    model::{LastWords, Noted},
    rpc::{AnnouncePresence, GetLastHeartbeat, RecordHeartbeat},
};
use crate::{
    metrics,
    model::Refused,
    router::{FleetRouter, Inner},
    rpc::{WireRequest as _, route::Way},
};

impl FleetRouter {
    /// Whether every member of the cluster knows that a device may be there without a connection. An older one would call it
    /// online for ever.
    pub fn takes_heartbeats(&self) -> bool {
        self.0.supports::<RecordHeartbeat>()
    }

    /// A device says that it is there, and maybe more: a JSON object. Nothing if there is no such device.
    ///
    /// One message at most, and nobody waits for an owner: the device says it again, and a fleet that waits here would keep
    /// everybody else waiting, too.
    pub async fn heartbeat(
        &self,
        device: &DeviceId,
        heartbeat: Heartbeat,
        said: Option<String>,
    ) -> Result<Option<Noted>, Refused> {
        if !self.takes_heartbeats() {
            return Err(Refused::Unavailable);
        }
        let inner = &self.0;
        let words = said.clone();
        let noted = match inner.way(inner.fleet.shard(&device.clone().into())) {
            Way::Here => {
                let noted = inner.fleet.heartbeat(device, heartbeat, said);
                inner.here(noted).await
            },
            Way::There(owner) => {
                let device = device.clone();
                let request = RecordHeartbeat {
                    device,
                    heartbeat,
                    said,
                };
                inner.note_there(owner.node, request).await
            },
            Way::Nowhere => Err(Refused::Unavailable),
        };
        if matches!(noted, Ok(Some(_))) {
            join_all(inner.tap_heartbeat(device, words)).await;
        }
        noted.map_err(|why| {
            // Whatever became of this one, another does no harm.
            if matches!(why, Refused::Unknown | Refused::Restarting) {
                Refused::Unavailable
            } else {
                why
            }
        })
    }

    /// Has the record of a device follow what a message says of its presence.
    pub(crate) async fn announce(
        &self,
        device: &DeviceId,
        said: Announcement,
    ) -> Result<(), Refused> {
        let request = AnnouncePresence {
            device: device.clone(),
            announcement: said,
        };
        self.0.call(request).await
    }

    /// What a device said with its last heartbeat that said anything, as far as its owner has heard.
    pub async fn last_words(&self, device: &DeviceId) -> Result<Option<LastWords>, Refused> {
        let inner = &self.0;
        match inner.fleet.last_words(device) {
            Err(Refused::NotOwner) if self.takes_heartbeats() => {},
            Err(Refused::NotOwner) => return Ok(None),
            read => return read,
        }
        let device = device.clone();
        inner.call(GetLastHeartbeat { device }).await
    }
}

impl Inner {
    /// Has the owner note a heartbeat: one question, sent once.
    async fn note_there(
        &self,
        owner: NodeId,
        request: RecordHeartbeat,
    ) -> Result<Option<Noted>, Refused> {
        let began = Instant::now();
        let request = request.into_request();
        let response = match self.peers.ask(owner, &request, self.timing.deadline).await {
            Ok(response) => response.into_reply::<RecordHeartbeat>(),
            Err(PeerError::Busy(_)) => Err(Refused::Overloaded),
            Err(PeerError::NotConnected(_) | PeerError::Refused { .. } | PeerError::Unknown(_)) => {
                Err(Refused::Unavailable)
            },
        };
        metrics::count_forward(
            request.label(),
            response.as_ref().err().copied(),
            began.elapsed(),
        );
        response
    }
}
