//! Expiry: the owner of a shard looks through it now and then, and removes what nobody needs any more.
//!
//! A listener that asks for no proof of identity makes a device record for each client id that connects, and some clients
//! draw a new one each time. Such records go after a while. A device that proved itself once, by a certificate or otherwise,
//! keeps its record: that it has not been seen for long is what its operator wants to know.

use super::{Change, DeviceRecord, Effect, Kind, RecordChange, RecordWrite, Rules, machine::Scene};
use crate::{shadow::Shadow, time::Timestamp, topic::ShadowKind};

impl DeviceRecord {
    /// Whether the record can go, if its device has no shadows: its device never proved who it is and was last seen long
    /// ago, nobody described it, and no session, will or recent failure is left.
    pub fn is_abandoned(&self, now: Timestamp, rules: &Rules) -> bool {
        let is_old = |at: Timestamp| now.since(at) >= rules.forget_unproven;
        !rules.forget_unproven.is_zero()
            && self.unproven
            && self.kind == Kind::Device
            && !self.listed
            && self.revision == 1
            && self.attributes.is_blank()
            && self.session.is_none()
            && !self.is_heard_only()
            && self.pending_wills.is_empty()
            && is_old(self.since)
            && is_old(self.last_seen.unwrap_or(self.created_at))
            && self
                .last_error
                .as_ref()
                .is_none_or(|error| is_old(error.at))
    }
}

/// Removes a record that nobody needs.
pub(super) fn expire(scene: Scene<'_>, has_shadows: bool) -> Change {
    match scene.turn() {
        Some(turn) if !has_shadows && turn.record.is_abandoned(scene.now, scene.rules) => {
            turn.finish_removed(None)
        },
        Some(_) | None => Change::default(),
    }
}

/// Removes the marker of a deleted shadow whose time is over, or else what the record says of a shadow and is outdated.
pub(super) fn expire_shadow(scene: Scene<'_>, kind: ShadowKind, current: &Shadow) -> Change {
    if !current.is_forgotten(scene.now) {
        let record = scene
            .record
            .and_then(|record| record.following(&kind, current, scene.rules));
        return record.map_or_else(Change::default, |record| {
            let mut turn = scene.with(record);
            turn.keep();
            turn.finish(None)
        });
    }
    Change {
        record: RecordChange::Keep,
        shadow: Some((kind.clone(), Shadow::default())),
        effects: vec![Effect::Persist(vec![RecordWrite::RemoveShadow { kind }])],
    }
}
