//! The entry point of the state machine.

use std::sync::Arc;

use super::{
    Change, DeviceRecord, Disconnect, Effect, Input, Kind, RecordChange, RecordWrite, Reply, Rules,
    Timer, announcement, config_failure, customers, expiry, heartbeat, mirror, registry, relay,
};
use crate::{
    ids::{ClientId, DeviceId, SessionEpoch},
    message::Message,
    shadow::{self, Origin, Shadow, ShadowError},
    time::Timestamp,
    topic::{ShadowKind, Verb},
};

/// Applies an input to a client. `record` is the client's current record, if any.
pub fn handle(
    client: &ClientId,
    record: Option<&DeviceRecord>,
    input: Input,
    now: Timestamp,
    rules: &Rules,
) -> Change {
    let context = InputContext {
        client,
        record,
        now,
        rules,
    };

    match input {
        Input::Connect(connect) => match context.begin() {
            Some(update) => update.connect(*connect),
            None => context.begin_new(connect.kind).connect(*connect),
        },
        Input::Disconnect(disconnect) => context.disconnect(disconnect),
        Input::EndOfflineSession { prevent_will } => match context.begin() {
            Some(update) => update.end_offline_session(prevent_will),
            None => reply_only(Reply::Done),
        },
        Input::GatewayLost { epoch } => {
            context.update_existing(|update| update.gateway_lost(epoch))
        },
        Input::NeverAccepted { epoch } => {
            context.update_existing(|update| update.never_accepted(epoch))
        },
        Input::Recover { gateway } => context.update_existing(|update| update.recover(gateway)),
        Input::Timer(timer) => context.on_timer(timer),
        Input::WillPublished { epoch } => {
            context.update_existing(|update| update.will_published(epoch))
        },
        Input::Heartbeat(heartbeat) => heartbeat::on_heartbeat(context, &heartbeat),
        Input::Announced(announcement) => announcement::on_announcement(context, announcement),
        Input::Relayed(message) => relay::on_message(context, &message),
        Input::RelayChecked { watch, status } => {
            context.update_existing(|update| update.on_relay_status(&watch, status))
        },
        Input::HeartbeatLate { seen: last_seen } => {
            context.update_existing(|update| update.on_heartbeat_timeout(last_seen))
        },
        Input::Activity { epoch } => context.update_existing(|update| update.on_traffic(epoch)),
        Input::Seen => context.update_existing(RecordUpdate::on_request),
        Input::Shadow { current, request } => {
            context.sync_derived(context.shadow(&current, &request))
        },
        Input::Create { patch } => registry::create(context, &patch),
        Input::Discover => registry::discover(context),
        Input::SetAttributes { patch, if_match } => {
            registry::set_attributes(context, &patch, if_match)
        },
        Input::Delete { if_match } => registry::delete(context, if_match),
        Input::Expire { has_shadows } => expiry::expire(context, has_shadows),
        Input::ExpireShadow { kind, current } => expiry::expire_shadow(context, kind, &current),
        Input::Failed { message } => {
            context.update_existing(|update| update.record_error(&message))
        },
        Input::Mirror(state) => mirror::mirror(context, *state),
        Input::Customers(request) => customers::handle(context, request),
    }
}

/// The context in which an input is handled.
#[derive(Clone, Copy)]
pub(super) struct InputContext<'a> {
    pub(super) client: &'a ClientId,
    pub(super) record: Option<&'a DeviceRecord>,
    pub(super) now: Timestamp,
    pub(super) rules: &'a Rules,
}

impl<'a> InputContext<'a> {
    /// Starts an update of the existing record.
    pub(super) fn begin(self) -> Option<RecordUpdate<'a>> {
        self.record.map(|record| self.begin_with(record.clone()))
    }

    /// Starts an update with a new record.
    pub(super) fn begin_new(self, kind: Kind) -> RecordUpdate<'a> {
        self.begin_with(DeviceRecord {
            revision: self.rules.first_revision(),
            ..DeviceRecord::new(kind, self.now)
        })
    }

    /// Starts an update with the given record.
    pub(super) fn begin_with(self, record: DeviceRecord) -> RecordUpdate<'a> {
        let Self {
            client, now, rules, ..
        } = self;
        RecordUpdate {
            client,
            now,
            rules,
            record,
            dirty: DirtyState::Clean,
            writes: Vec::new(),
            before_reply: Vec::new(),
            after_reply: Vec::new(),
        }
    }

    /// Runs `edit` on the existing record. Does nothing for an unknown client.
    fn update_existing(self, edit: impl FnOnce(&mut RecordUpdate<'a>)) -> Change {
        let Some(mut update) = self.begin() else {
            return Change::default();
        };
        edit(&mut update);
        update.finish(None)
    }

    fn disconnect(self, disconnect: Disconnect) -> Change {
        let Some(mut update) = self.begin() else {
            return reply_only(Reply::Done);
        };
        update.disconnect(disconnect);
        update.finish(Some(Reply::Done))
    }

    fn on_timer(self, timer: Timer) -> Change {
        match timer {
            Timer::GraceExpired { epoch, since } => {
                self.update_existing(|update| update.on_grace_expired(epoch, since))
            },
            Timer::SessionExpiry { epoch, since } => {
                self.update_existing(|update| update.on_session_expiry(epoch, since))
            },
            Timer::WillDue { epoch, due } => {
                self.update_existing(|update| update.will_due(epoch, due))
            },
            Timer::Forget { epoch } => self.remove_if_unused(epoch),
        }
    }

    fn remove_if_unused(self, epoch: SessionEpoch) -> Change {
        let Some(mut update) = self.begin() else {
            return Change::default();
        };
        if update.check_removable(epoch) {
            update.finish_removed(None)
        } else {
            update.finish(None)
        }
    }

    /// Returns whether a client's write to its own shadow arrived on a connection that was taken
    /// over. The old gateway was paused or partitioned, and the client may have sent newer state
    /// since.
    fn is_superseded(&self, request: &shadow::Request) -> bool {
        let Origin::Connection { client, epoch } = &request.origin else {
            return false;
        };
        let is_newer = |record: &DeviceRecord| record.epoch > *epoch;
        request.verb != Verb::Get && client == self.client && self.record.is_some_and(is_newer)
    }

    /// Copies the indexed shadow values into the record, in the same commit.
    pub(super) fn sync_derived(self, mut change: Change) -> Change {
        if let (Some((kind, next_shadow)), Some(record)) = (&change.shadow, self.record)
            && let Some(record) = record.updated_from_shadow(kind, next_shadow, self.rules)
            && let Some(Effect::Persist(writes)) = change.effects.first_mut()
        {
            let record = Arc::new(record);
            writes.push(RecordWrite::Record(Arc::clone(&record)));
            change.record = RecordChange::Put(record);
        }
        change
    }

    fn shadow(self, current: &Shadow, request: &shadow::Request) -> Change {
        let Some(device) = self.client.as_device() else {
            return reply_only(Reply::NotFound);
        };
        if self.is_superseded(request) {
            return reply_only(Reply::Superseded);
        }

        let is_thing = self
            .record
            .is_some_and(|record| record.kind == Kind::Device);
        let limits = &self.rules.shadow_limits;
        if self.rules.things_must_exist && !is_thing {
            let error = ShadowError::thing_not_found();
            return Change::shadow_rejection(&device, request, error, self.now);
        }

        let outcome = shadow::handle(&device, current, request, self.now, limits);
        self.shadow_change(request.shadow.clone(), current, outcome)
    }

    /// Builds the effects that persist a shadow, reply and publish its messages.
    pub(super) fn shadow_change(
        self,
        kind: ShadowKind,
        current: &Shadow,
        mut outcome: shadow::Outcome,
    ) -> Change {
        let mut effects = Vec::with_capacity(2 + outcome.messages.len());
        let mut next_shadow = None;

        if let Some(next) = outcome.next {
            if self.rules.configuration.is_config_shadow(&kind)
                && config_failure::repeats_failed_version(current, &next)
            {
                outcome
                    .messages
                    .retain(|message| !message.topic.ends_with("/delta"));
            }
            let write = RecordWrite::Shadow {
                kind: kind.clone(),
                stored: next.to_stored(),
            };
            effects.push(Effect::Persist(vec![write]));
            next_shadow = Some((kind, next));
        } else if current.is_expired_tombstone(self.now) {
            effects.push(Effect::Persist(vec![RecordWrite::RemoveShadow {
                kind: kind.clone(),
            }]));
            next_shadow = Some((kind, Shadow::default()));
        }

        effects.push(Effect::Reply(Reply::Shadow(outcome.reply)));
        effects.extend(outcome.messages.into_iter().map(Effect::Publish));
        Change {
            record: RecordChange::Keep,
            shadow: next_shadow,
            effects,
        }
    }
}

impl Change {
    /// Turns a customer's shadow write into a rejection if it touches `reported`, or uses up the device's quota
    /// of named shadows. `is_declared` is set if the device's type describes the shadow.
    pub fn limit_to_customer(
        &mut self,
        device: &DeviceId,
        request: &shadow::Request,
        before: &Shadow,
        is_declared: bool,
        now: Timestamp,
    ) {
        let Some((kind, after)) = &self.shadow else {
            return;
        };
        // Sections also differ by their timestamps.
        let error = if before.reported() != after.reported() {
            ShadowError::reported_by_customer()
        } else if after.exists() && !before.exists() && !is_declared && kind.name().is_some() {
            ShadowError::created_by_customer()
        } else {
            return;
        };
        *self = Self::shadow_rejection(device, request, error, now);
    }

    pub(crate) fn shadow_rejection(
        device: &DeviceId,
        request: &shadow::Request,
        error: ShadowError,
        now: Timestamp,
    ) -> Self {
        let (reply, message) = shadow::reject(device, request, error, now);
        let mut change = reply_only(Reply::Shadow(reply));
        change.effects.extend(message.map(Effect::Publish));
        change
    }
}

/// Returns a change that only replies.
pub(super) fn reply_only(reply: Reply) -> Change {
    Change {
        effects: vec![Effect::Reply(reply)],
        ..Change::default()
    }
}

/// The durability that an update needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DirtyState {
    Clean,
    /// In memory only, because a new owner derives the change again.
    Memory,
    /// Must be persisted.
    Durable,
}

/// An update of a record in progress, with its pending effects.
pub(super) struct RecordUpdate<'a> {
    pub(super) client: &'a ClientId,
    pub(super) now: Timestamp,
    pub(super) rules: &'a Rules,
    pub(super) record: DeviceRecord,
    dirty: DirtyState,
    writes: Vec<RecordWrite>,
    before_reply: Vec<Effect>,
    after_reply: Vec<Effect>,
}

impl RecordUpdate<'_> {
    /// Marks the record for persistence.
    pub(super) fn mark_durable(&mut self) {
        self.dirty = DirtyState::Durable;
    }

    /// Marks a change that a new owner would derive again.
    pub(super) fn mark_in_memory(&mut self) {
        self.dirty = self.dirty.max(DirtyState::Memory);
    }

    /// Adds a write to the record's commit.
    pub(super) fn write(&mut self, write: RecordWrite) {
        self.writes.push(write);
        self.mark_durable();
    }

    /// Adds an effect that runs before the reply.
    pub(super) fn before_reply(&mut self, effect: Effect) {
        self.before_reply.push(effect);
    }

    /// Adds an effect that runs after the reply.
    pub(super) fn after_reply(&mut self, effect: Effect) {
        self.after_reply.push(effect);
    }

    /// Publishes a lifecycle event after the reply.
    pub(super) fn publish_event(&mut self, event: Option<Message>) {
        self.after_reply.extend(event.map(Effect::Publish));
    }

    /// Orders the effects: persist, close old connections and sessions, reply, publish.
    pub(super) fn finish(self, reply: Option<Reply>) -> Change {
        let record = Arc::new(self.record);
        let mut effects = Vec::with_capacity(2 + self.before_reply.len() + self.after_reply.len());
        if self.dirty == DirtyState::Durable {
            let mut writes = self.writes;
            writes.push(RecordWrite::Record(Arc::clone(&record)));
            effects.push(Effect::Persist(writes));
        }
        effects.extend(self.before_reply);
        effects.extend(reply.map(Effect::Reply));
        effects.extend(self.after_reply);

        let record = match self.dirty {
            DirtyState::Clean => RecordChange::Keep,
            DirtyState::Memory | DirtyState::Durable => RecordChange::Put(record),
        };
        Change {
            record,
            shadow: None,
            effects,
        }
    }

    /// Like [`RecordUpdate::finish`], but deletes the record.
    pub(super) fn finish_removed(self, reply: Option<Reply>) -> Change {
        let mut writes = self.writes;
        writes.push(RecordWrite::RemoveRecord);
        let mut effects = vec![Effect::Persist(writes)];
        effects.extend(self.before_reply);
        effects.extend(reply.map(Effect::Reply));
        effects.extend(self.after_reply);
        Change {
            record: RecordChange::Remove,
            shadow: None,
            effects,
        }
    }
}
