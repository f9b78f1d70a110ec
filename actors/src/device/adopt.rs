//! Applies a committed decision to the shard table and the counters.

use std::sync::Arc;

use umbel_core::{
    device::{DeviceRecord, Effect, EvictReason, Kind, RecordChange},
    query::QueryableDevice,
    rollouts::execution::Activity,
    shadow::{Shadow, ShadowKind},
    time::Timestamp,
};

use crate::{
    bookkeeping::{
        incarnations::{Incarnation, NO_INCARNATION},
        timers::Alarm,
    },
    feed::FleetEventKind,
    ports,
    shard::{Shard, slot::Slot},
};

/// Applies a record change. A change that is too minor to store is kept in memory and derived again
/// after a crash. Returns the events for the feed.
pub(crate) fn record(
    shard: &Shard,
    slot: &Slot,
    before: Option<&DeviceRecord>,
    change: &RecordChange,
    is_stored: bool,
    now: Timestamp,
) -> Vec<FleetEventKind> {
    let mut events = Vec::new();
    let common = &shard.common;
    let notify_observers = |after: Option<&DeviceRecord>| {
        common
            .feed
            .access_changes
            .record_changed(slot.id(), before, after);
        if let Some(observer) = common.feed.observer.get() {
            observer.record_changed(slot.id(), before, after, now);
        }
    };

    match change {
        RecordChange::Keep => {},
        RecordChange::Put(next) => {
            notify_observers(Some(next));
            shard.set_volatile(slot.id(), (!is_stored).then(|| Arc::clone(next)));
            let is_flapping = next.is_flapping(now, &common.config.rules.flapping);
            index_record(shard, slot, next, is_flapping);

            if next.presence_differs_from(before) {
                let kind = FleetEventKind::Presence {
                    presence: next.presence.as_str(),
                    reason: next.reason.as_str(),
                    epoch: next.epoch.0,
                    flapping: is_flapping,
                };
                events.push(kind);
            }
            if before.map_or(next.listed, |before| before.revision != next.revision) {
                let kind = FleetEventKind::Attributes {
                    version: next.revision,
                };
                events.push(kind);
            }

            if is_new_or_edited(before, next) {
                common.configurations.on_device_changed(slot.id());
            }
            track_new_session(shard, slot, before, next);
            let activity = activity(before, next);
            if activity == Activity::Connected && shard.recovered_term().is_none() {
                // The executor starts after the recovery, and must then resend what this device missed.
                shard.executions.record(slot.id(), activity);
            } else {
                shard.executions.record_if_watching(slot.id(), activity);
            }
        },
        RecordChange::Remove => {
            notify_observers(None);
            shard.set_volatile(slot.id(), None);
            shard.last_heartbeats.forget(slot.id());

            // The record may belong to an application with the same name. Such a record is removed
            // with its session.
            let was_device = before.is_some_and(|before| before.kind == Kind::Device);
            if let Some(device) = slot.id().as_device().filter(|_| was_device) {
                shard.latest_values.write().forget(&device);
            }

            shard.untrack(slot);
            shard
                .executions
                .record_if_watching(slot.id(), Activity::Record);
            if before.is_some() {
                events.push(FleetEventKind::Deleted);
            }
        },
    }

    events
}

/// Updates the table, the search index and the counters from a committed record.
pub(crate) fn index_record(shard: &Shard, slot: &Slot, record: &DeviceRecord, is_flapping: bool) {
    let incarnation = Incarnation::from_record(record).map_or(NO_INCARNATION, |incarnation| {
        shard.common.incarnations.intern(incarnation)
    });
    let update_slot = || slot.update_from(record, incarnation);
    let previous_bucket = shard
        .gateway_counts
        .update(|| slot.client_entry(), update_slot);
    shard
        .common
        .presence_totals
        .record_transition(previous_bucket, slot.census_bucket());
    shard.common.relays.set(slot.id(), record.relay_watch());

    let timeout = shard.common.config.rules.heartbeat_timeout(record);
    let profile_timeout = || {
        shard
            .common
            .profiles
            .load()
            .heartbeat_timeout(&record.attributes)
            .filter(|_| record.relay_state.is_none())
    };
    let timeout = timeout.map(|default_timeout| profile_timeout().unwrap_or(default_timeout));
    if slot.set_heartbeat_timeout(timeout)
        && let Some(timeout) = timeout
    {
        let remaining = record.remaining_timeout(shard.common.clock.shared());
        shard.set_alarm(slot.id(), remaining.unwrap_or(timeout), Alarm::Silence);
    }

    let is_device = record.kind == Kind::Device;
    let device = is_device.then(|| slot.id().as_device()).flatten();
    let mut index = shard.index.write();
    match device {
        Some(device) => index.put(
            &device,
            &QueryableDevice {
                id: device.as_str(),
                record,
                flapping: is_flapping,
            },
        ),
        None => index.remove(slot.id().as_str()),
    }
}

/// Returns `true` if the device is new or was edited, so another configuration may apply.
fn is_new_or_edited(before: Option<&DeviceRecord>, next: &DeviceRecord) -> bool {
    let is_edited =
        |before: &DeviceRecord| before.kind != next.kind || before.revision != next.revision;
    next.kind == Kind::Device && before.is_none_or(is_edited)
}

/// Classifies a record change for the executor.
fn activity(before: Option<&DeviceRecord>, next: &DeviceRecord) -> Activity {
    match before.filter(|before| before.epoch == next.epoch) {
        None if next.is_connected() => Activity::Connected,
        Some(before) if next.is_connected() && !before.is_connected() => Activity::Reachable,
        _ => Activity::Record,
    }
}

/// Counts a new session and confirms the client in its gateway's sweeps.
fn track_new_session(
    shard: &Shard,
    slot: &Slot,
    before: Option<&DeviceRecord>,
    next: &DeviceRecord,
) {
    if next.is_connected() && before.is_none_or(|before| before.epoch != next.epoch) {
        shard.common.meters.sessions_opened.increment(1);
        if next.session.as_ref().is_some_and(|session| session.durable) {
            shard.common.outbox.expect_session(slot.id());
        }
        if let Some(incarnation) = Incarnation::from_record(next) {
            shard.sweeps.record_connect(incarnation, slot.id());
        }
    }
}

/// Applies a shadow change, and returns its event for the feed.
pub(crate) fn shadow(
    shard: &Shard,
    slot: &Slot,
    kind: &ShadowKind,
    shadow: &Shadow,
) -> Option<FleetEventKind> {
    if shadow.version() == 0 {
        // Only a tombstone was removed.
        return None;
    }

    if shard
        .common
        .config
        .rules
        .configuration
        .is_config_shadow(kind)
    {
        shard.common.configurations.on_device_changed(slot.id());
    }
    shard
        .executions
        .record_if_watching(slot.id(), Activity::Shadow);

    Some(FleetEventKind::Shadow {
        name: kind.name().map(str::to_owned),
        version: shadow.version(),
        deleted: !shadow.exists(),
    })
}

/// Executes a synchronous effect.
pub(crate) fn apply_effect(shard: &Shard, slot: &Arc<Slot>, effect: &Effect) {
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
        Effect::Schedule {
            after: delay,
            timer,
        } => shard.set_alarm(slot.id(), delay, Alarm::Timer(timer)),
        Effect::Persist(_) | Effect::Reply(_) | Effect::Publish(_) | Effect::PublishWill { .. } => {
        },
    }
}
