//! The device actor: a thin shell around `core::device`. It decides nothing about the domain.
//!
//! It loads what the machine needs, lets it decide, makes the decision durable, adopts it, and only then tells
//! anybody: nothing is announced that a crash could un-say. One command is worked on at a time, so the order of
//! a device is the order of its mailbox; other devices of the shard go on meanwhile and share log entries.
//!
//! An actor costs 12 KB, and is worth it where it holds a shadow hot. Whatever else comes to a sleeping device, its connections first of all,
//! is worked on in a [`one_shot`]: the same work in a task that is gone when it is done.

pub(crate) mod adopt;
mod cache;
mod commit;
mod decide;
mod heartbeat_timeout;
pub(crate) mod one_shot;
pub(crate) mod publish;
mod shadow_quota;
mod stale_connection;
pub(crate) mod sync;

use std::{sync::Arc, time::Instant};

use parking_lot::Mutex;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, ActorRuntime, SpawnErr};
use tokio::sync::oneshot;
use tracing::debug;
use umbel_core::{
    device::{Input, Reply},
    ids::NodeId,
    shadow::{Request, ShadowKind},
};

use self::{cache::Hot, decide::decide};
use crate::{
    bookkeeping::{gateway_sweep::GatewaySweep, timers::Alarm},
    metrics::CommandKind,
    model::Refused,
    rpc::Call,
    shard::{Shard, dispatch::Permit, slot::Slot},
};

/// What a device's actor is asked to do.
pub(crate) enum Work {
    /// An input of the machine as it stands.
    Input(Box<Input>),
    /// A shadow request; the actor adds the shadow as it is now.
    Shadow(Request),
    /// Something came due. It is set again when it is refused, for nobody else remembers it.
    Alarm(Alarm),
    /// Its gateway is gone or does not name it: its connection is lost, if it is still the one that was meant.
    Doubt(Arc<GatewaySweep>),
    /// A gateway gave a connect of the client up: if one is recorded as held there, it is looked whether it is.
    Review(NodeId),
    /// The sweeper found something of the device that has expired.
    Expire(Expired),
    /// Something for the link of its site.
    Sync(Box<sync::Order>),
}

/// Something of a device that has expired. Its actor looks again before it removes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Expired {
    /// The record, which nobody needs.
    Device,
    /// The marker of a deleted shadow.
    Shadow(ShadowKind),
}

/// What the asker is told.
pub(crate) type Answer = Result<Option<Reply>, Refused>;

/// A message to a device's actor.
pub(crate) struct Command {
    pub(crate) work: Work,
    pub(crate) kind: CommandKind,
    /// Of another node: to be applied once.
    pub(crate) call: Option<Call>,
    pub(crate) permit: Permit,
    pub(crate) reply: oneshot::Sender<Answer>,
    pub(crate) asked: Instant,
}

/// Whoever waits for the answer; told once, and as a rule when everything is done.
pub(crate) struct Asker(Mutex<Option<oneshot::Sender<Answer>>>);

impl Asker {
    /// Whether it had not been told yet.
    fn tell(&self, answer: Answer) -> bool {
        let Some(reply) = self.0.lock().take() else {
            return false;
        };
        if reply.send(answer).is_err() {
            debug!("the caller no longer waits for the reply");
        }
        true
    }
}

/// The actor.
pub(crate) struct Device {
    shard: Arc<Shard>,
    slot: Arc<Slot>,
}

impl Device {
    /// Starts the actor of a device. Does not wait: the caller holds the device's gate.
    pub(crate) fn wake(
        shard: &Arc<Shard>,
        slot: &Arc<Slot>,
        supervisor: ActorCell,
    ) -> Result<ActorRef<Command>, SpawnErr> {
        let device = Self {
            shard: Arc::clone(shard),
            slot: Arc::clone(slot),
        };
        // The supervisor watches the actor; the task's handle has nothing to add.
        let (actor, _task) = ActorRuntime::spawn_linked_instant(None, device, (), supervisor)?;
        Ok(actor)
    }
}

impl Actor for Device {
    type Msg = Command;
    type State = Hot;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Command>, (): ()) -> Result<Hot, ActorProcessingErr> {
        Ok(Hot::default())
    }

    async fn handle(
        &self,
        myself: ActorRef<Command>,
        command: Command,
        hot: &mut Hot,
    ) -> Result<(), ActorProcessingErr> {
        let (permit, done) = work(&self.shard, &self.slot, command, hot).await;
        // First the permit, then the answer: who was answered may ask again at once.
        self.shard.finish(permit, myself.get_id(), hot.is_hot());
        done.tell(&self.shard, &self.slot);
        Ok(())
    }
}

/// A command that was worked on, and nobody has heard of it yet.
struct Done {
    kind: CommandKind,
    asked: Instant,
    answer: Answer,
    asker: Asker,
    alarm: Option<Alarm>,
    roll: Option<Arc<GatewaySweep>>,
}

/// Works on a command.
async fn work(
    shard: &Arc<Shard>,
    slot: &Arc<Slot>,
    command: Command,
    hot: &mut Hot,
) -> (Permit, Done) {
    let Command {
        work,
        kind,
        call,
        permit,
        reply,
        asked,
    } = command;
    let (alarm, roll) = match &work {
        Work::Alarm(alarm) => (Some(*alarm), None),
        Work::Doubt(roll) => (None, Some(Arc::clone(roll))),
        Work::Input(_) | Work::Shadow(_) | Work::Review(_) | Work::Expire(_) | Work::Sync(_) => {
            (None, None)
        },
    };
    let asker = Asker(Mutex::new(Some(reply)));
    let within = shard.common.config.connect_within;
    let answer = if call.is_some() && is_connect(&work) && asked.elapsed() >= within {
        // Its gateway has given it up: whoever it was for would be online without a connection.
        Err(Refused::Overloaded)
    } else {
        decide((shard, slot), work, call, &asker, hot).await
    };
    let done = Done {
        kind,
        asked,
        answer,
        asker,
        alarm,
        roll,
    };
    (permit, done)
}

impl Done {
    /// Answers, and sees to it that what was refused and nobody else remembers is tried again.
    fn tell(self, shard: &Arc<Shard>, slot: &Slot) {
        let meters = &shard.common.meters;
        meters.answered(self.kind, self.asked.elapsed());
        if let Err(why) = &self.answer {
            meters.refused(*why);
            if let Some(alarm) = self.alarm {
                shard.retry_alarm(slot.id(), alarm, *why);
            }
            if let Some(roll) = self.roll.filter(|_| shard.may_retry(*why)) {
                roll.again(slot.id().clone());
            }
        }
        self.asker.tell(self.answer);
    }
}

fn is_connect(work: &Work) -> bool {
    matches!(work, Work::Input(input) if matches!(**input, Input::Connect(_)))
}
