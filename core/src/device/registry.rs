//! Registry operations: create, update and delete devices.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    AttributesError, Change, DeviceRecord, DisconnectReason, Effect, EvictReason, Kind, Link,
    Reply, events,
    machine::{InputContext, RecordUpdate, reply_only},
};

/// Registers a device, which may have connected before.
pub(super) fn create(scene: InputContext<'_>, patch: &Bytes) -> Change {
    if scene.client.as_device().is_none() {
        return reply_only(Reply::NotFound);
    }
    if scene
        .record
        .is_some_and(|record| record.kind == Kind::Device && record.listed)
    {
        return reply_only(Reply::Exists);
    }
    let mut turn = match scene.begin() {
        Some(mut turn) => {
            turn.record.revision = turn.record.revision.saturating_add(1);
            turn
        },
        None => scene.begin_new(Kind::Device),
    };
    turn.record.kind = Kind::Device;
    turn.record.listed = true;
    apply_patch(turn, patch)
}

pub(super) fn set_attributes(
    scene: InputContext<'_>,
    patch: &Bytes,
    if_match: Option<u64>,
) -> Change {
    match begin_if_match(scene, if_match) {
        Err(refusal) => reply_only(refusal),
        Ok(mut turn) => {
            turn.record.revision = turn.record.revision.saturating_add(1);
            apply_patch(turn, patch)
        },
    }
}

/// Deletes a device's record and session. Its shadows stay, as on AWS.
pub(super) fn delete(scene: InputContext<'_>, if_match: Option<u64>) -> Change {
    let mut turn = match begin_if_match(scene, if_match) {
        Err(refusal) => return reply_only(refusal),
        Ok(turn) => turn,
    };
    // Publish wills without persisting them first, because the record is being deleted. A crash
    // right after the commit loses them.
    let waiting: Vec<_> = turn
        .record
        .pending_wills
        .iter()
        .map(|pending| pending.epoch)
        .collect();
    for epoch in waiting {
        turn.send_will(epoch);
    }
    let reason = DisconnectReason::ApiInitiated {
        prevent_will: false,
    };
    if turn.record.has_open_period() {
        turn.publish_heartbeat_end(reason);
    }
    if let Some(session) = turn.record.session.take() {
        if !matches!(session.link, Link::Down { .. }) {
            let evict = Effect::Evict {
                epoch: session.epoch,
                gateway: session.gateway,
                reason: EvictReason::Administrative,
            };
            turn.before_reply(evict);
            turn.publish_event(events::disconnected(
                events::Subject::from_session(turn.client, &session),
                session.version_number,
                reason,
                turn.now,
            ));
            turn.send_last_will(&session);
        }
        turn.drop_session(&session);
    }
    turn.finish_removed(Some(Reply::Done))
}

/// Starts an update if the device exists and has the expected revision.
fn begin_if_match(
    scene: InputContext<'_>,
    if_match: Option<u64>,
) -> Result<RecordUpdate<'_>, Reply> {
    let is_device = |record: &&DeviceRecord| record.kind == Kind::Device;
    let Some(revision) = scene.record.filter(is_device).map(|record| record.revision) else {
        return Err(Reply::NotFound);
    };
    if if_match.is_some_and(|expected| expected != revision) {
        return Err(Reply::PreconditionFailed { revision });
    }
    scene.begin().ok_or(Reply::NotFound)
}

fn apply_patch(mut turn: RecordUpdate<'_>, patch: &Bytes) -> Change {
    let now = &turn.record.attributes;
    match now.patched(patch) {
        Err(error) => reply_only(Reply::Invalid(error)),
        Ok(next) if next.needs_0_2(now) && !turn.rules.groups => {
            reply_only(Reply::Invalid(AttributesError::GroupsTooEarly))
        },
        Ok(mut attributes) => {
            let is_unversioned = attributes != *now && attributes.is_same_thing(now);
            // Release 0.1 would show the count as a tag.
            if is_unversioned && turn.record.revision > 1 && turn.rules.groups {
                attributes.unversioned += 1;
            }
            if attributes.site != now.site {
                turn.leave_site();
            }
            turn.record.attributes = attributes;
            turn.mark_durable();
            let record = Arc::new(turn.record.clone());
            turn.finish(Some(Reply::Record(record)))
        },
    }
}
