//! The owner's part of heartbeats: a number is moved, and nobody is woken unless the device was not there before.

use umbel_core::{
    device::{Announcement, Health, Heartbeat, Input, Reply},
    ids::{ClientId, DeviceId},
};

use super::model::{LastWords, Noted};
use crate::{
    configurations::status::configuration,
    device::Work,
    fleet::{LocalFleet, unexpected},
    metrics::CommandKind,
    model::Refused,
};

impl LocalFleet {
    /// A device says that it is there, and maybe more. Nothing if there is no such device.
    pub(crate) async fn heartbeat(
        &self,
        device: &DeviceId,
        heartbeat: Heartbeat,
        said: Option<String>,
    ) -> Result<Option<Noted>, Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        let term = shard.term()?;
        let common = &self.common;
        let slot = shard.find(&client);
        if !slot.is_some_and(|slot| slot.beat(common.clock.tick())) {
            let work = Work::Input(Box::new(Input::Heartbeat(heartbeat)));
            let asked = self.ask_call(&client, CommandKind::Connect, work, None);
            match asked.await? {
                Some(Reply::Done) => drop(self.touched_slot(&client)),
                Some(Reply::NotFound) => return Ok(None),
                Some(Reply::NotListed) => return Err(Refused::NotListed),
                other => return Err(unexpected(&client, other.as_ref())),
            }
        }
        common.meters.heartbeats.increment(1);
        let is_unkept = said.is_some_and(|said| {
            let at = common.clock.shared();
            let previous = shard.last_words.of(&client).map(|words| words.said);
            let health = Health::change(previous.as_deref(), &said);
            let words = LastWords { at, said };
            let is_kept = shard.last_words.keep(&client, words, &common.last_words);
            // Without the previous body, every heartbeat would look like a change.
            if let Some(health) = health.filter(|_| is_kept)
                && let Some(observer) = common.feed.observer.get()
            {
                observer.health_changed(&client, &health, at);
            }
            !is_kept
        });
        let configuration = configuration(shard, &client)?;
        shard.still(term)?;
        Ok(Some(Noted {
            configuration,
            is_unkept,
        }))
    }

    /// A message says whether a device is there.
    pub(super) async fn announce(
        &self,
        device: &DeviceId,
        said: Announcement,
    ) -> Result<(), Refused> {
        let (client, input) = (ClientId::from(device.clone()), Input::Announced(said));
        let asked = self.ask_call(
            &client,
            CommandKind::Connect,
            Work::Input(Box::new(input)),
            None,
        );
        asked.await.map(drop)
    }

    /// What a device said with its last heartbeat that said anything.
    pub(crate) fn last_words(&self, device: &DeviceId) -> Result<Option<LastWords>, Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        shard.term()?;
        Ok(shard.last_words.of(&client))
    }
}
