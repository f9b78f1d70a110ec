//! A decision became durable: the table, the census and the feed take it over.

use std::sync::Arc;

use umbel_core::{
    device::{DeviceRecord, Effect, EvictReason, Kind, RecordChange},
    query::Known,
    rollouts::execution::Activity,
    shadow::{Shadow, ShadowKind},
    time::Timestamp,
};

use crate::{
    bookkeeping::{
        incarnations::{Life, NO_LIFE},
        timers::Alarm,
    },
    feed::FleetEventKind,
    ports,
    shard::{Shard, slot::Slot},
};

/// Takes over what happened to a record. A change that is not stored is one that the machine holds too small for
/// it: memory keeps it, and a crash finds it out again.
pub(crate) fn record(
    shard: &Shard,
    slot: &Slot,
    before: Option<&DeviceRecord>,
    (change, is_stored): (&RecordChange, bool),
    now: Timestamp,
) {
    let common = &shard.common;
    let observe = |after: Option<&DeviceRecord>| {
        if let Some(observer) = common.feed.observer.get() {
            observer.record_changed(slot.id(), before, after, now);
        }
    };
    match change {
        RecordChange::Keep => {},
        RecordChange::Put(next) => {
            observe(Some(next));
            shard.set_volatile(slot.id(), (!is_stored).then(|| Arc::clone(next)));
            let is_flapping = next.is_flapping(now, &common.config.rules.flapping);
            settle(shard, slot, next, is_flapping);
            if is_announced(before, next) {
                let kind = FleetEventKind::Presence {
                    presence: next.presence.as_str(),
                    reason: next.reason.as_str(),
                    epoch: next.epoch.0,
                    flapping: is_flapping,
                };
                common.feed.tell(now, slot.id().clone(), kind);
            }
            if before.map_or(next.listed, |before| before.revision != next.revision) {
                let kind = FleetEventKind::Attributes {
                    version: next.revision,
                };
                common.feed.tell(now, slot.id().clone(), kind);
            }
            if is_described_anew(before, next) {
                common.configurations.changed(slot.id());
            }
            meet(shard, slot, before, next);
            shard.executions.notice(slot.id(), activity(before, next));
        },
        RecordChange::Remove => {
            observe(None);
            shard.set_volatile(slot.id(), None);
            shard.last_words.forget(slot.id());
            // The record of an application of the same name goes with its session.
            let was_device = before.is_some_and(|before| before.kind == Kind::Device);
            if let Some(device) = slot.id().as_device().filter(|_| was_device) {
                shard.latest.write().forget(&device);
            }
            shard.uncount(slot);
            shard.executions.notice(slot.id(), Activity::Record);
            if before.is_some() {
                common
                    .feed
                    .tell(now, slot.id().clone(), FleetEventKind::Deleted);
            }
        },
    }
}

/// Shows a committed record in the table and the index, and counts it.
pub(crate) fn settle(shard: &Shard, slot: &Slot, record: &DeviceRecord, is_flapping: bool) {
    let life = Life::of_record(record).map_or(NO_LIFE, |life| shard.common.lives.number(life));
    let adopt = || slot.adopt(record, life);
    let before = shard.headcount.follow(|| slot.head(), adopt);
    shard.common.census.moved(before, slot.standing());
    let longest = shard.common.config.rules.silence_max(record);
    let of_profile = || shard.common.profiles.load().silence_max(&record.attributes);
    let longest = longest.map(|usual| of_profile().unwrap_or(usual));
    if slot.set_silence_max(longest)
        && let Some(longest) = longest
    {
        shard.alarm(slot.id(), longest, Alarm::Silence);
    }
    let is_device = record.kind == Kind::Device;
    let device = is_device.then(|| slot.id().as_device()).flatten();
    let mut index = shard.index.write();
    match device {
        Some(device) => index.put(
            &device,
            &Known {
                id: device.as_str(),
                record,
                flapping: is_flapping,
            },
        ),
        None => index.remove(slot.id().as_str()),
    }
}

/// Whether somebody who watches presence has to hear of it. A take-over is one event: the new session.
fn is_announced(before: Option<&DeviceRecord>, next: &DeviceRecord) -> bool {
    before.is_none_or(|before| {
        before.presence != next.presence
            || before.reason != next.reason
            || before.epoch != next.epoch
    })
}

/// Whether another configuration may be for a device: it is new, or people say something else of it.
fn is_described_anew(before: Option<&DeviceRecord>, next: &DeviceRecord) -> bool {
    let is_other =
        |before: &DeviceRecord| before.kind != next.kind || before.revision != next.revision;
    next.kind == Kind::Device && before.is_none_or(is_other)
}

/// What a change of a record means for executions.
fn activity(before: Option<&DeviceRecord>, next: &DeviceRecord) -> Activity {
    match before.filter(|before| before.epoch == next.epoch) {
        None if next.is_connected() => Activity::Connected,
        Some(before) if next.is_connected() && !before.is_connected() => Activity::Reachable,
        _ => Activity::Record,
    }
}

/// A session was opened: its gateway is known to have this client.
fn meet(shard: &Shard, slot: &Slot, before: Option<&DeviceRecord>, next: &DeviceRecord) {
    if next.is_connected() && before.is_none_or(|before| before.epoch != next.epoch) {
        shard.common.meters.sessions_opened.increment(1);
        if let Some(life) = Life::of_record(next) {
            shard.rolls.connected(life, slot.id());
        }
    }
}

/// Takes over what happened to a shadow.
pub(crate) fn shadow(
    shard: &Shard,
    slot: &Slot,
    kind: &ShadowKind,
    shadow: &Shadow,
    now: Timestamp,
) {
    if shadow.version() == 0 {
        // Only the marker of a deleted shadow went.
        return;
    }
    if shard.common.config.rules.configuration.is_carrier(kind) {
        shard.common.configurations.changed(slot.id());
    }
    shard.executions.notice(slot.id(), Activity::Shadow);
    let kind = FleetEventKind::Shadow {
        name: kind.name().map(str::to_owned),
        version: shadow.version(),
        deleted: !shadow.exists(),
    };
    shard.common.feed.tell(now, slot.id().clone(), kind);
}

/// Carries out an effect that needs no waiting.
pub(crate) fn carry_out(shard: &Shard, slot: &Arc<Slot>, effect: &Effect) {
    let common = &shard.common;
    match *effect {
        Effect::EndSession { epoch } => common.outbox.end_session(slot.id(), epoch),
        Effect::Evict {
            epoch,
            gateway,
            reason,
        } => {
            let reason = match reason {
                EvictReason::TakenOver => {
                    common.meters.takeovers.increment(1);
                    ports::EvictReason::TakenOver
                },
                EvictReason::Administrative => ports::EvictReason::Administrative,
            };
            common.outbox.evict(slot.id(), epoch, gateway, reason);
        },
        Effect::Schedule { after, what } => shard.alarm(slot.id(), after, Alarm::Timer(what)),
        Effect::Persist(_) | Effect::Reply(_) | Effect::Publish(_) | Effect::PublishWill { .. } => {
        },
    }
}
