//! The devices of this node: commands to their actors, reads that wake nobody, and answers to other nodes. Senders, actors
//! and locks never leave this crate.

mod edits;
pub(crate) mod lifecycle;
mod operations;
pub(crate) mod rpc;

use std::sync::Arc;

use tokio::sync::oneshot;
use tracing::info;
use umbel_core::{
    device::{self, Connect, Input, Presence, Reply},
    ids::{ClientId, DeviceId, ShadowName},
    shadow::{self, Request, ShadowError},
};

use crate::{
    bookkeeping::{congestion::PATIENCE, timers::Alarm},
    device::{Answer, Work, publish::Telling},
    feed::{Events, FleetEventKind},
    metrics::{self, CommandKind},
    model::{DeviceView, NamedPage, Refused},
    rpc::Call,
    search::query,
    shard::{
        Shard,
        common::Common,
        slot::{Mode, Slot},
    },
    upkeep::recovery::{self, Recovered},
};

pub(crate) use self::operations::is_device;

/// Every device and application of this node, by name. Cheap to clone.
#[derive(Clone)]
pub struct LocalFleet {
    pub(crate) common: Arc<Common>,
    pub(crate) shards: Arc<[Arc<Shard>]>,
}

impl LocalFleet {
    /// Reads what is stored, marks sessions that were connected as stale and schedules what is due. Shards that
    /// come to this node later are recovered by the clockwork.
    pub async fn recover(&self) -> Recovered {
        let mut total = Recovered::default();
        for shard in self.shards.iter() {
            total += recovery::shard(shard).await;
        }
        self.common.serve();
        let Recovered {
            clients,
            changed,
            failed,
        } = total;
        info!(clients, changed, failed, "fleet recovered");
        total
    }

    /// The client's record, touched. Gone already only if it was deleted meanwhile.
    pub(crate) fn touched_slot(&self, client: &ClientId) -> Option<Arc<Slot>> {
        let slot = self.shard(client).find(client)?;
        slot.touch(self.common.clock.tick());
        Some(slot)
    }

    /// Opens a session.
    pub(crate) async fn open(
        &self,
        client: &ClientId,
        connect: Connect,
        call: Option<Call>,
    ) -> Result<device::Opened, Refused> {
        let is_again = call.is_some_and(|call| call.again);
        if !is_again && self.is_thrown_about(client, &connect) {
            self.common.meters.refused(Refused::Overloaded);
            return Err(Refused::Overloaded);
        }
        // Another node asks again, a client of this one would have to greet us anew.
        let patience = match call {
            Some(_) => self.common.config.connect_within / 3,
            None => PATIENCE,
        };
        let Some(_turn) = self.common.connects.take(patience).await else {
            self.common.meters.refused(Refused::Overloaded);
            return Err(Refused::Overloaded);
        };
        let work = Work::Input(Box::new(Input::Connect(Box::new(connect))));
        let asked = self.ask_call(client, CommandKind::Connect, work, call);
        match asked.await? {
            Some(Reply::Opened(opened)) => Ok(opened),
            Some(Reply::NotListed) => {
                self.common.meters.refused(Refused::NotListed);
                Err(Refused::NotListed)
            },
            other => Err(unexpected(client, other.as_ref())),
        }
    }

    /// Whether a client is taken over from node to node too often.
    fn is_thrown_about(&self, client: &ClientId, connect: &Connect) -> bool {
        let Some(slot) = self.shard(client).find(client) else {
            return false;
        };
        let held = self.common.lives.of(slot.life()).map(|life| life.node);
        let is_elsewhere = held.is_some_and(|node| node != connect.gateway);
        is_elsewhere
            && slot.presence() == Presence::Online
            && !self
                .common
                .take_overs
                .admit(client, self.common.clock.tick())
    }

    /// Works on a shadow request; a refusal is the caller's to tell.
    pub(crate) async fn ask_shadow(
        &self,
        device: &DeviceId,
        request: Request,
        call: Option<Call>,
    ) -> Result<shadow::Reply, Refused> {
        let client = ClientId::from(device.clone());
        let verb = request.verb;
        let read = (verb == shadow::Verb::Get).then(|| request.clone());
        if let Some(read) = &read
            && self.shard(&client).unsettled.has(&client)
        {
            return self.stored_shadow(device, read).await;
        }
        let work = Work::Shadow(request);
        let asked = self.ask_call(&client, CommandKind::Shadow, work, call);
        let answer = asked.await;
        if let (Some(read), Err(Refused::StorageFull)) = (&read, &answer) {
            // it was to be cleared up first what became of a change, or what has expired
            return self.stored_shadow(device, read).await;
        }
        match answer? {
            Some(Reply::Shadow(reply)) => {
                metrics::count_shadow(verb, &reply);
                Ok(reply)
            },
            Some(Reply::Superseded) => {
                self.common.meters.refused(Refused::Superseded);
                Err(Refused::Superseded)
            },
            other => Err(unexpected(&client, other.as_ref())),
        }
    }

    /// Tells an MQTT client that its request was refused.
    pub(crate) async fn reject(&self, device: &DeviceId, request: &Request, why: Refused) {
        let error = match why {
            Refused::TooManyInFlight => ShadowError::too_many_requests(),
            Refused::TooLarge => ShadowError::too_large(),
            // 503 promises that nothing was done, 500 does not
            Refused::NotOwner | Refused::Stopping | Refused::Unavailable => {
                ShadowError::unavailable()
            },
            Refused::Restarting
            | Refused::Unknown
            | Refused::Overloaded
            | Refused::StorageFull
            | Refused::Quarantined
            | Refused::NotListed
            | Refused::Unreadable => ShadowError::internal(),
            // Whoever hears answers now did not ask.
            Refused::Superseded => return,
        };
        let now = self.common.clock.wall();
        let (reply, message) = shadow::reject(device, request, error, now);
        metrics::count_shadow(request.verb, &reply);
        if let Some(message) = message {
            let client = ClientId::from(device.clone());
            let mut telling = Telling::default();
            telling.publish(&self.common, message);
            telling.arrived(self.shard(&client), &client).await;
        }
    }

    /// One client, device or not. Wakes nobody.
    pub fn client(&self, client: &ClientId) -> Result<Option<DeviceView>, Refused> {
        query::device(self.shard(client), client)
    }

    /// A page of the names of a device's shadows. Wakes nobody.
    pub(crate) fn list_named(
        &self,
        device: &DeviceId,
        after: Option<&ShadowName>,
        limit: usize,
    ) -> Result<NamedPage, Refused> {
        let client = ClientId::from(device.clone());
        query::named(self.shard(&client), &client, after, limit)
    }

    /// Lets a device out of quarantine; false when it was not in it.
    pub(crate) fn release(&self, client: &ClientId) -> bool {
        let shard = self.shard(client);
        if !shard.troubles.lock().release(client) {
            return false;
        }
        let slot = shard.slot(client);
        {
            let mut gate = slot.gate.lock();
            if gate.mode == Mode::Quarantined {
                gate.mode = Mode::Open;
            }
        }
        info!(device = %client, "device released from quarantine");
        self.common.feed.tell(
            self.common.clock.wall(),
            client.clone(),
            FleetEventKind::Released,
        );
        // Timers that came due meanwhile were lost; the machine schedules them anew.
        shard.send_alarm(client, Alarm::Restart);
        true
    }

    /// What happens from now on, or since the event `after`.
    pub fn events(&self, after: Option<u64>) -> Events {
        Events::new(&self.common.feed, after)
    }

    /// How many compact records there are.
    #[cfg(test)]
    pub(crate) fn slots(&self) -> usize {
        self.shards
            .iter()
            .map(|shard| shard.slots_after(None, usize::MAX).len())
            .sum()
    }

    /// Kills the supervisor of a client's shard, and with it every actor of the shard.
    #[cfg(test)]
    pub(crate) fn kill_supervisor(&self, client: &ClientId) {
        if let Some(supervisor) = self.shard(client).supervisor() {
            supervisor.kill();
        }
    }

    pub(crate) fn shard(&self, client: &ClientId) -> &Arc<Shard> {
        self.shard_of_key(client.as_str())
    }

    /// The shard of a client, or of a site's lists.
    pub(crate) fn shard_of_key(&self, key: &str) -> &Arc<Shard> {
        let count = u16::try_from(self.shards.len()).unwrap_or(u16::MAX);
        let id = umbel_core::ids::ShardId::of(key, count);
        self.shards
            .get(usize::from(id.0))
            .expect("the id is taken modulo the number of shards")
    }

    /// Sends at the first poll, then waits.
    pub(crate) async fn ask_call(
        &self,
        client: &ClientId,
        kind: CommandKind,
        work: Work,
        call: Option<Call>,
    ) -> Answer {
        let sent = self.shard(client).send_call(client, kind, work, call);
        let answer: oneshot::Receiver<Answer> = sent?;
        answer.await.unwrap_or_else(|_crashed| {
            self.common.meters.refused(Refused::Restarting);
            Err(Refused::Restarting)
        })
    }
}

/// The machine answered something else than was asked: a fault of ours, and the outcome is what it says.
pub(crate) fn unexpected(client: &ClientId, reply: Option<&Reply>) -> Refused {
    tracing::error!(device = %client, ?reply, "internal error: unexpected reply from the device state machine");
    Refused::Unknown
}
