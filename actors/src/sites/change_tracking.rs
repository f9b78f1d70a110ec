//! Site sync rows that are committed together with a device change.

use umbel_core::{
    device::{DeviceRecord, Kind, Presence, RecordChange},
    ids::{ClientId, DeviceId},
    shadow::{Shadow, ShadowKind},
    sites::{SyncItem, SyncSide, content},
    time::Timestamp,
};
use umbel_storage::table::{Table, Write};

use super::{
    rows::{self, SiteWrites},
    rpc::LinkedSite,
};
use crate::{model::Refused, shard::Shard};

/// A decision that is about to be committed.
pub(crate) struct PendingChange<'a> {
    pub(crate) client: &'a ClientId,
    pub(crate) before: Option<&'a DeviceRecord>,
    pub(crate) record: &'a RecordChange,
    pub(crate) shadow: Option<&'a (ShadowKind, Shadow)>,
    /// The item received from the peer, whose rows are already written.
    pub(crate) received: Option<&'a SyncItem>,
}

/// Returns the record if it belongs to a device.
pub(crate) fn filter_device_record(record: Option<&DeviceRecord>) -> Option<&DeviceRecord> {
    record.filter(|record| record.kind == Kind::Device)
}

/// Returns the link of a device. For a deleted device, returns its link at the time of deletion.
pub(crate) fn party_of(
    shard: &Shard,
    device: &DeviceId,
    record: Option<&DeviceRecord>,
) -> Result<Option<LinkedSite>, Refused> {
    if let Some(record) = filter_device_record(record) {
        return Ok(shard.sites.party(record.attributes.site.as_deref()));
    }
    let home: Option<String> = rows::get(shard.rows(), Table::Replica, &rows::home_key(device))?;
    Ok(home.and_then(|site| shard.sites.party(Some(&site))))
}

/// Builds the sync rows for a decision in a shard that tracks sites.
pub(crate) fn writes(
    shard: &Shard,
    step: &PendingChange<'_>,
    now: Timestamp,
) -> Result<Vec<Write>, Refused> {
    let before = filter_device_record(step.before);
    let after = match step.record {
        RecordChange::Keep => before,
        RecordChange::Put(record) => filter_device_record(Some(record)),
        RecordChange::Remove => None,
    };
    let is_of_app = before.is_none() && after.is_none() && step.shadow.is_none();
    let Some(device) = step.client.as_device().filter(|_| !is_of_app) else {
        return Ok(Vec::new());
    };
    let from = party_of(shard, &device, before)?;
    let to = match after {
        Some(_) => party_of(shard, &device, after)?,
        None => from.clone(),
    };
    let mut writes = Vec::new();
    if let Some(from) = &from {
        let home = rows::home_key(&device);
        match (before, after) {
            (Some(_), None) => writes.push(rows::put(Table::Replica, home, &from.site)?),
            (None, Some(_)) => writes.push(Write::delete(Table::Replica, home)),
            (Some(_), Some(_)) | (None, None) => {},
        }
        if to.as_ref() != Some(from) {
            let mut changes = SiteWrites::new(shard.rows(), from, now);
            changes.review(SyncItem::Device(device.clone()))?;
            writes.append(&mut changes.writes);
        }
    }
    if let Some(party) = &to {
        let mut changes = SiteWrites::new(shard.rows(), party, now);
        // In the cloud, the presence that the site reports applies again once the device is no
        // longer directly connected.
        let is_here = |record: Option<&DeviceRecord>| record.is_some_and(DeviceRecord::is_local);
        if from != to || (party.end == SyncSide::Cloud && is_here(before) && !is_here(after)) {
            changes.review(SyncItem::Device(device.clone()))?;
        }
        observe(&mut changes, step, (&device, party.end), (before, after))?;
        writes.append(&mut changes.writes);
    }
    Ok(writes)
}

fn observe(
    changes: &mut SiteWrites<'_>,
    step: &PendingChange<'_>,
    (device, end): (&DeviceId, SyncSide),
    (before, after): (Option<&DeviceRecord>, Option<&DeviceRecord>),
) -> Result<(), Refused> {
    let mut items = Vec::new();
    if before.map(|one| one.revision) != after.map(|one| one.revision) {
        items.push((
            SyncItem::Device(device.clone()),
            after.map(content::encode_record),
        ));
    }
    // A stale device soon reconnects or goes offline, so the stale state is not recorded.
    let presence = |one: &DeviceRecord| (one.presence, one.reason, one.since);
    let is_sure = after.is_none_or(|after| after.presence != Presence::Stale);
    if end == SyncSide::Site && is_sure && before.map(presence) != after.map(presence) {
        let seen = after.and_then(content::encode_presence);
        items.push((SyncItem::Presence(device.clone()), seen));
    }
    if let Some((kind, shadow)) = step.shadow {
        let item = SyncItem::Shadow(device.clone(), kind.clone());
        items.push((item, content::encode_shadow(shadow)));
    }
    let mut own = items.iter().filter(|(item, _)| step.received != Some(item));
    own.try_for_each(|(item, content)| changes.observe(item, content.as_ref()))
}
