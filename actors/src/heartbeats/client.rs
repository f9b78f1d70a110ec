//! Heartbeats of devices without a connection, wherever their owner is.

use futures_util::future::join_all;
use tokio::time::Instant;
use umbel_core::{
    cluster::Release,
    device::{Announcement, Heartbeat},
    ids::{DeviceId, NodeId},
};
use umbel_storage::PeerError;

use super::{FleetRouter, Inner, odd, route::Way};
use crate::{
    heartbeat::{LastWords, Noted},
    metrics,
    model::Refused,
    remote::{
        Answer, Verb,
        heartbeats::{Ask, Told},
    },
};

impl FleetRouter {
    /// Whether every member of the cluster knows that a device may be there without a connection. An older one would call it
    /// online for ever.
    pub fn takes_heartbeats(&self) -> bool {
        self.0.nodes.oldest_release() >= Release::V0_2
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
                let ask = Ask::Note {
                    device,
                    heartbeat,
                    said,
                };
                inner.note_there(owner.node, ask).await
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
    pub(super) async fn announce(
        &self,
        device: &DeviceId,
        said: Announcement,
    ) -> Result<(), Refused> {
        let shard = self.0.fleet.shard_of_key(device.as_str());
        let verb = Verb::Heartbeats(Box::new(Ask::Announce(device.clone(), said)));
        told(self.0.route(shard, verb).await?).map(drop)
    }

    /// What a device said with its last heartbeat that said anything, as far as its owner has heard.
    pub async fn last_words(&self, device: &DeviceId) -> Result<Option<LastWords>, Refused> {
        let inner = &self.0;
        match inner.fleet.last_words(device) {
            Err(Refused::NotOwner) if self.takes_heartbeats() => {},
            Err(Refused::NotOwner) => return Ok(None),
            read => return read,
        }
        let shard = inner.fleet.shard(&device.clone().into());
        let ask = Ask::Last(device.clone());
        let answer = inner.route(shard, Verb::Heartbeats(Box::new(ask))).await?;
        match told(answer)? {
            Told::Last(words) => Ok(words),
            other @ (Told::Noted(_) | Told::Announced) => Err(strange(other)),
        }
    }
}

impl Inner {
    /// Has the owner note a heartbeat: one question, sent once.
    async fn note_there(&self, owner: NodeId, ask: Ask) -> Result<Option<Noted>, Refused> {
        let began = Instant::now();
        let verb = Verb::Heartbeats(Box::new(ask));
        let answer = match self.peers.ask(owner, &verb, self.timing.deadline).await {
            Ok(Answer::NotOwner { .. }) => Err(Refused::NotOwner),
            Ok(Answer::Refused(why)) => Err(why),
            Ok(answer) => Ok(answer),
            Err(PeerError::Busy(_)) => Err(Refused::Overloaded),
            Err(PeerError::NotConnected(_) | PeerError::Refused { .. } | PeerError::Unknown(_)) => {
                Err(Refused::Unavailable)
            },
        };
        metrics::count_forward(verb.label(), &answer, began.elapsed());
        match told(answer?)? {
            Told::Noted(noted) => Ok(noted),
            other @ (Told::Last(_) | Told::Announced) => Err(strange(other)),
        }
    }
}

fn told(answer: Answer) -> Result<Told, Refused> {
    if let Answer::Heartbeats(told) = answer {
        Ok(*told)
    } else {
        Err(odd(&"a heartbeat", &answer))
    }
}

fn strange(told: Told) -> Refused {
    odd(&"a heartbeat", &Answer::Heartbeats(Box::new(told)))
}
