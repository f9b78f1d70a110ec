//! The owner's side: one question of another node, one answer.

use std::{sync::Arc, time::Duration};

use umbel_core::{
    device::{Disconnect, Input, Kind},
    ids::{ClientId, DeviceId, NodeId, SessionEpoch, ShadowName, ShardId},
    shadow,
};

use super::{
    LocalFleet, alerts, certificates, controllers, events, heartbeats, list_sync, lists, query,
    reports, resync, site_sync, sorted, tally,
};
use crate::{
    device::{Work, telling::Telling},
    executions,
    metrics::{self, CommandKind},
    model::{DeviceView, EditError, Refused},
    ports::BoxFuture,
    remote::{self, Answer, Call, Edit, Opening, Verb},
    shard::Shard,
};

/// How long a question waits for a shard that has just come to this node and is being read. A shard of two thousand
/// devices is read in 20 ms; whoever waits longer asks again.
const READY_WITHIN: Duration = Duration::from_secs(1);

/// Clients that one message about many has worked on at the same time. They share a log entry.
const AWAKE_TOGETHER: usize = 64;

/// Answers another node, or this one. Takes its place in the order of its device at the first poll, unless the shard
/// has only just come here.
///
/// Boxed, so that the handlers of all requests are compiled once and not in each caller.
#[inline(never)]
pub(crate) fn serve(fleet: &LocalFleet, from: NodeId, verb: Verb) -> BoxFuture<'_, Answer> {
    Box::pin(async move {
        if let Some(shard) = subject(fleet, &verb)
            && let Err(why) = ready(&shard).await
        {
            return refuse(&shard, why);
        }
        answer(fleet, from, verb).await
    })
}

#[expect(
    clippy::cognitive_complexity,
    clippy::too_many_lines,
    reason = "a table: one arm for each verb"
)]
async fn answer(fleet: &LocalFleet, from: NodeId, verb: Verb) -> Answer {
    match verb {
        Verb::Connect(opening) => connect(fleet, *opening).await,
        Verb::Ended { shard, ends } => Answer::Recorded(fleet.end_all(shard, ends).await),
        Verb::Lost { client, epoch } => done(fleet, &client, fleet.lost(&client, epoch).await),
        Verb::Shadow {
            call,
            device,
            request,
        } => ask_shadow(fleet, call, device, request).await,
        Verb::Glance { device, request } => {
            let seen = fleet.glance(&device, &request);
            seen.map_or_else(Answer::Refused, Answer::Shadow)
        },
        Verb::Edit { call, device, edit } => change(fleet, call, &device, edit).await,
        Verb::Client { client } => match fleet.client(&client) {
            Ok(view) => Answer::Client(view.map(Box::new)),
            Err(why) => refuse(fleet.shard(&client), why),
        },
        Verb::Named {
            device,
            after,
            limit,
        } => named(fleet, device, after.as_ref(), limit as usize),
        Verb::Devices {
            shards,
            filter,
            after,
            limit,
        } => lists::devices(fleet, shards, filter, after, limit as usize).await,
        Verb::Kv(ask) => Answer::of(super::kv::serve(fleet, *ask).await, Answer::Kv),
        Verb::Find(find) => lists::find(fleet, *find).await,
        Verb::Sorted(request) => Answer::of(sorted::serve(fleet, request).await, Answer::Sorted),
        Verb::Counts { shards } => lists::counts(fleet, &shards),
        Verb::AtSites { shards, sites } => tally::at_sites(fleet, &shards, &sites),
        Verb::Count(count) => tally::serve(fleet, *count).await,
        Verb::Draw(draw) => super::map::serve(fleet, *draw).await,
        Verb::Quarantined { shards } => Answer::of(fleet.owned(&shards), |shards| {
            Answer::Quarantined(query::quarantined(&shards))
        }),
        Verb::Release { client } => Answer::Released(fleet.release(&client)),
        Verb::Touched { clients } => {
            fleet.touched(clients);
            Answer::Done
        },
        Verb::Resync(part) => resync::serve(fleet, from, *part).await,
        Verb::Summary(summary) => Answer::of(resync::agrees(fleet, from, &summary), Answer::Agrees),
        Verb::Holds { client, epoch } => holds(fleet, &client, epoch).await,
        Verb::Failed { client, message } => {
            fleet.failed(&client, message);
            Answer::Done
        },
        Verb::Review { shard, clients } => {
            Answer::Recorded(fleet.review(shard, from, clients).await)
        },
        Verb::Wills { wills } => Answer::Wills(fleet.common.wills.which_went_out(wills).await),
        Verb::Note { shard, entries } => {
            Answer::of(fleet.note(shard, &entries).await, |()| Answer::Done)
        },
        Verb::Alerts(ask) => Answer::of(alerts::serve(fleet, *ask).await, Answer::Alerts),
        Verb::Events(ask) => Answer::of(events::serve(fleet, *ask).await, Answer::Events),
        Verb::Sites(ask) => of_sites(fleet, *ask).await,
        Verb::Entries(look) => Answer::of(fleet.entries_of(*look).await, Answer::Entries),
        Verb::Certificates(ask) => of_certificates(fleet, *ask).await,
        Verb::Controllers(ask) => of_controllers(fleet, *ask).await,
        Verb::Executions(ask) => of_executions(fleet, *ask).await,
        Verb::Configured { shards } => Answer::of(fleet.configured_of(&shards), Answer::Configured),
        Verb::Reports(ask) => {
            Answer::of(reports::serve(fleet, *ask).map(Box::new), Answer::Reports)
        },
        Verb::Heartbeats(ask) => of_heartbeats(fleet, *ask).await,
        Verb::Lists(ask) => Answer::of(list_sync::serve(fleet, *ask).await, Answer::Lists),
    }
}

async fn holds(fleet: &LocalFleet, client: &ClientId, epoch: SessionEpoch) -> Answer {
    match fleet.common.gateways() {
        Some(gateways) => Answer::Held(gateways.held_here(client, epoch).await),
        None => Answer::Refused(Refused::Stopping),
    }
}

fn named(fleet: &LocalFleet, device: DeviceId, after: Option<&ShadowName>, limit: usize) -> Answer {
    match fleet.list_named(&device, after, limit) {
        Ok(page) => Answer::Named(page),
        Err(why) => refuse(fleet.shard(&device.into()), why),
    }
}

async fn of_sites(fleet: &LocalFleet, ask: remote::site_sync::Ask) -> Answer {
    Answer::of(Box::pin(site_sync::serve(fleet, ask)).await, Answer::Sites)
}

async fn of_executions(fleet: &LocalFleet, ask: remote::executions::Ask) -> Answer {
    Answer::of(executions::serve(fleet, ask).await, |told| {
        Answer::Executions(Box::new(told))
    })
}

async fn of_certificates(fleet: &LocalFleet, ask: remote::certificates::Ask) -> Answer {
    Answer::of(certificates::serve(fleet, ask).await, |told| {
        Answer::Certificates(Box::new(told))
    })
}

async fn of_controllers(fleet: &LocalFleet, ask: remote::controllers::Ask) -> Answer {
    Answer::of(controllers::serve(fleet, ask).await, Answer::Controllers)
}

async fn of_heartbeats(fleet: &LocalFleet, ask: remote::heartbeats::Ask) -> Answer {
    Answer::of(heartbeats::serve(fleet, ask).await, |told| {
        Answer::Heartbeats(Box::new(told))
    })
}

async fn ask_shadow(
    fleet: &LocalFleet,
    call: Call,
    device: DeviceId,
    request: shadow::Request,
) -> Answer {
    // A read has nothing to remember.
    let call = (request.verb != shadow::Verb::Get).then_some(call);
    match fleet.ask_shadow(&device, request, call).await {
        Ok(reply) => Answer::Shadow(reply),
        Err(why) => refuse(fleet.shard(&device.into()), why),
    }
}

async fn connect(fleet: &LocalFleet, opening: Opening) -> Answer {
    let Opening {
        call,
        client,
        connect,
        ended,
    } = opening;
    if let Some(end) = ended
        && let Err(why) = fleet.end(&client, end).await
    {
        return refuse(fleet.shard(&client), why);
    }
    match fleet.open(&client, connect, Some(call)).await {
        Ok(opened) => {
            fleet.touched_slot(&client);
            Answer::Opened(opened)
        },
        Err(why) => refuse(fleet.shard(&client), why),
    }
}

async fn change(fleet: &LocalFleet, call: Call, device: &DeviceId, edit: Edit) -> Answer {
    let input = match edit {
        Edit::Create { patch } => Input::Create { patch },
        Edit::SetAttributes { patch, if_match } => Input::SetAttributes { patch, if_match },
        Edit::Delete { if_match } => {
            let deleted = fleet.delete(device, if_match, Some(call)).await;
            return edited(fleet, device, deleted.map(|()| Answer::Done));
        },
    };
    let view = fleet.edit(device, input, Some(call)).await;
    let answer = view.map(|view| Answer::Edited(Box::new(view)));
    edited(fleet, device, answer)
}

fn edited(fleet: &LocalFleet, device: &DeviceId, edited: Result<Answer, EditError>) -> Answer {
    match edited {
        Ok(answer) => answer,
        Err(EditError::Refused(why)) => refuse(fleet.shard(&device.clone().into()), why),
        Err(why) => Answer::NotEdited(why),
    }
}

fn done(fleet: &LocalFleet, client: &ClientId, done: Result<(), Refused>) -> Answer {
    match done {
        Ok(()) => Answer::Done,
        Err(why) => refuse(fleet.shard(client), why),
    }
}

/// The shard whose owner has to answer; none for what many may answer.
fn subject(fleet: &LocalFleet, verb: &Verb) -> Option<Arc<Shard>> {
    let of = |client: &ClientId| Some(Arc::clone(fleet.shard(client)));
    match verb {
        Verb::Connect(opening) => of(&opening.client),
        Verb::Lost { client, .. } | Verb::Client { client } | Verb::Release { client } => {
            of(client)
        },
        Verb::Shadow { device, .. } | Verb::Edit { device, .. } | Verb::Named { device, .. } => {
            of(&device.clone().into())
        },
        Verb::Ended { shard, .. } | Verb::Review { shard, .. } | Verb::Note { shard, .. } => {
            fleet.numbered(*shard)
        },
        Verb::Alerts(ask) => alerts::subject(fleet, ask),
        Verb::Events(ask) => events::subject(fleet, ask),
        Verb::Sites(ask) => site_sync::subject(fleet, ask),
        Verb::Resync(part) => fleet.numbered(part.shard),
        Verb::Summary(summary) => fleet.numbered(summary.shard),
        Verb::Kv(ask) => Some(Arc::clone(fleet.shard_of_key(ask.key()))),
        Verb::Certificates(ask) => certificates::subject(fleet, ask),
        Verb::Controllers(ask) => controllers::subject(fleet, ask),
        Verb::Lists(ask) => list_sync::subject(fleet, ask),
        Verb::Executions(ask) => ask.device().and_then(of),
        Verb::Glance { .. }
        | Verb::Devices { .. }
        | Verb::Find(_)
        | Verb::AtSites { .. }
        | Verb::Count(_)
        | Verb::Draw(_)
        | Verb::Sorted(_)
        | Verb::Counts { .. }
        | Verb::Quarantined { .. }
        | Verb::Touched { .. }
        | Verb::Reports(_)
        | Verb::Holds { .. }
        | Verb::Failed { .. }
        | Verb::Wills { .. }
        // Who waits for a shard would be asked in vain: the next heartbeat is on its way.
        | Verb::Heartbeats(_)
        | Verb::Entries(_)
        | Verb::Configured { .. } => None,
    }
}

/// Waits a little for a shard that has just come to this node.
pub(super) async fn ready(shard: &Shard) -> Result<(), Refused> {
    let Err(why) = shard.term() else {
        return Ok(());
    };
    if why != Refused::NotOwner || !shard.is_owned() {
        return Err(why);
    }
    let mut moves = shard.common.moves.subscribe();
    let recovered = async {
        while shard.term().is_err() {
            if moves.changed().await.is_err() {
                return;
            }
        }
    };
    match tokio::time::timeout(READY_WITHIN, recovered).await {
        Ok(()) | Err(_) => shard.term().map(|_term| ()),
    }
}

/// A refusal, with a hint for those who asked the wrong node.
fn refuse(shard: &Shard, why: Refused) -> Answer {
    if why != Refused::NotOwner {
        return Answer::Refused(why);
    }
    Answer::NotOwner {
        hint: shard.common.nodes.owner(shard.id),
    }
}

impl Answer {
    fn of<T>(outcome: Result<T, Refused>, tell: impl FnOnce(T) -> Self) -> Self {
        outcome.map_or_else(Self::from_refusal, tell)
    }

    pub(super) fn from_refusal(why: Refused) -> Self {
        if why == Refused::NotOwner {
            Self::NotOwner { hint: None }
        } else {
            Self::Refused(why)
        }
    }
}

impl LocalFleet {
    /// Records that a connection ended. Nothing is tried again: the gateway keeps the end until it is recorded.
    pub(crate) async fn end(&self, client: &ClientId, end: Disconnect) -> Result<(), Refused> {
        let work = Work::Input(Box::new(Input::Disconnect(end)));
        let asked = self.ask_call(client, CommandKind::Disconnect, work, None);
        asked.await.map(|_reply| ())
    }

    /// Records many ends that share log entries; gives back whose.
    pub(crate) async fn end_all(
        &self,
        shard: ShardId,
        ends: Vec<(ClientId, Disconnect)>,
    ) -> Vec<ClientId> {
        let works = ends.into_iter().map(|(client, end)| {
            let work = Work::Input(Box::new(Input::Disconnect(end)));
            (client, work)
        });
        self.send_all(shard, works).await
    }

    /// Has connects looked at that a gateway gave up; gives back whose are settled.
    async fn review(
        &self,
        shard: ShardId,
        gateway: NodeId,
        clients: Vec<ClientId>,
    ) -> Vec<ClientId> {
        let works = clients
            .into_iter()
            .map(|client| (client, Work::Review(gateway)));
        self.send_all(shard, works).await
    }

    /// Hands work to many clients of one shard, some at a time; gives back whose was done.
    async fn send_all(
        &self,
        shard: ShardId,
        mut works: impl ExactSizeIterator<Item = (ClientId, Work)>,
    ) -> Vec<ClientId> {
        let mut recorded = Vec::with_capacity(works.len());
        let mut sent = Vec::with_capacity(AWAKE_TOGETHER.min(works.len()));
        while works.len() > 0 {
            for (client, work) in works.by_ref().take(AWAKE_TOGETHER) {
                let of = self.shard(&client);
                if of.id == shard
                    && let Ok(answer) = of.send(&client, CommandKind::Disconnect, work)
                {
                    sent.push((client, answer));
                }
            }
            for (client, answer) in sent.drain(..) {
                if answer.await.is_ok_and(|answer| answer.is_ok()) {
                    recorded.push(client);
                }
            }
        }
        recorded
    }

    /// A connection is given up: its client is stale until it comes back, or its grace is over.
    pub(crate) async fn lost(&self, client: &ClientId, epoch: SessionEpoch) -> Result<(), Refused> {
        let work = Work::Input(Box::new(Input::GatewayLost { epoch }));
        let asked = self.ask_call(client, CommandKind::Disconnect, work, None);
        asked.await.map(|_reply| ())
    }

    /// Notes what went wrong with a client in its record. Best effort: nobody waits for it, and nothing depends on it.
    pub(crate) fn failed(&self, client: &ClientId, message: String) {
        let work = Work::Input(Box::new(Input::Failed { message }));
        drop(self.shard(client).send(client, CommandKind::Timer, work));
    }

    /// Notes signs of life that a gateway reports: milliseconds ago.
    pub(crate) fn touched(&self, clients: Vec<(ClientId, u32)>) {
        let now = self.common.clock.tick();
        for (client, ago) in clients {
            if let Some(slot) = self.shard(&client).find(&client) {
                let at = now.millis().saturating_sub(ago.into());
                slot.touched(umbel_core::time::Tick::from_millis(at));
            }
        }
    }

    /// A shadow as it is stored, without asking its device. What becomes of a change under way is for later reads to say.
    pub(crate) async fn stored_shadow(
        &self,
        device: &DeviceId,
        request: &shadow::Request,
    ) -> Result<shadow::Reply, Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        let term = shard.term()?;
        let current = shard.rows().shadow(&client, &request.shadow)?;
        let (common, now) = (&self.common, self.common.clock.wall());
        let read = shadow::handle(device, &current, request, now, &common.config.rules.shadow);
        shard.still(term)?;
        metrics::count_shadow(request.verb, &read.reply);
        let mut telling = Telling::default();
        for message in read.messages {
            telling.publish(common, message);
        }
        telling.arrived(shard, &client).await;
        Ok(read.reply)
    }

    /// A shadow as the local replica has it: maybe a moment old.
    pub(crate) fn glance(
        &self,
        device: &DeviceId,
        request: &shadow::Request,
    ) -> Result<shadow::Reply, Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        if !self.common.ledger.hosts(shard.id) || request.verb != shadow::Verb::Get {
            return Err(Refused::NotOwner);
        }
        let current = shard.rows().shadow(&client, &request.shadow)?;
        let now = self.common.clock.wall();
        let limits = &self.common.config.rules.shadow;
        Ok(shadow::handle(device, &current, request, now, limits).reply)
    }

    /// The node that holds a client's connection, or may, if this node owns the client.
    pub(crate) fn gateway_of(&self, client: &ClientId) -> Option<NodeId> {
        let shard = self.shard(client);
        shard.term().ok()?;
        let slot = shard.find(client)?;
        Some(self.common.lives.of(slot.life())?.node)
    }

    /// The epoch of a client's last connection, if this node owns the client and knows it.
    pub(crate) fn current_epoch(&self, client: &ClientId) -> Option<SessionEpoch> {
        let view = self.client(client).ok()??;
        Some(view.record.epoch)
    }

    /// The shards of these numbers, if this node owns them all.
    pub(crate) fn owned(&self, shards: &[ShardId]) -> Result<Vec<Arc<Shard>>, Refused> {
        shards
            .iter()
            .map(|id| {
                let shard = self.numbered(*id).ok_or(Refused::NotOwner)?;
                shard.term()?;
                Ok(shard)
            })
            .collect()
    }

    pub(crate) fn numbered(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.shards.get(usize::from(shard.0)).map(Arc::clone)
    }
}

/// Whether a view is of a device.
pub(crate) fn is_device(view: &DeviceView) -> bool {
    view.record.kind == Kind::Device
}
