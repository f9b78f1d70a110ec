//! What a change of a device writes for its site, in its own commit.

use umbel_core::{
    device::{DeviceRecord, Kind, Presence, RecordChange},
    ids::{ClientId, DeviceId},
    shadow::{Shadow, ShadowKind},
    sites::{End, Item, content},
    time::Timestamp,
};
use umbel_storage::table::{Table, Write};

use super::{
    rows::{self, Changes},
    rpc::Party,
};
use crate::{model::Refused, shard::Shard};

/// A decision that is about to be committed.
pub(crate) struct Step<'a> {
    pub(crate) client: &'a ClientId,
    pub(crate) before: Option<&'a DeviceRecord>,
    pub(crate) record: &'a RecordChange,
    pub(crate) shadow: Option<&'a (ShadowKind, Shadow)>,
    /// The item that came from the other end: its rows are written already.
    pub(crate) received: Option<&'a Item>,
}

/// The record, if it is a device's.
pub(crate) fn of_device(record: Option<&DeviceRecord>) -> Option<&DeviceRecord> {
    record.filter(|record| record.kind == Kind::Device)
}

/// The link that a device belongs to; without a record, the one that it belonged to when it was deleted.
pub(crate) fn party_of(
    shard: &Shard,
    device: &DeviceId,
    record: Option<&DeviceRecord>,
) -> Result<Option<Party>, Refused> {
    if let Some(record) = of_device(record) {
        return Ok(shard.sites.party(record.attributes.site.as_deref()));
    }
    let home: Option<String> = rows::get(shard.rows(), Table::Replica, &rows::home_key(device))?;
    Ok(home.and_then(|site| shard.sites.party(Some(&site))))
}

/// The rows that go with a decision, in a shard that follows sites.
pub(crate) fn writes(
    shard: &Shard,
    step: &Step<'_>,
    now: Timestamp,
) -> Result<Vec<Write>, Refused> {
    let before = of_device(step.before);
    let after = match step.record {
        RecordChange::Keep => before,
        RecordChange::Put(record) => of_device(Some(record)),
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
            let mut changes = Changes::new(shard.rows(), from, now);
            changes.review(Item::Device(device.clone()))?;
            writes.append(&mut changes.writes);
        }
    }
    if let Some(party) = &to {
        let mut changes = Changes::new(shard.rows(), party, now);
        // In the cloud the site's word counts again when a device stops to speak for itself.
        let is_here = |record: Option<&DeviceRecord>| record.is_some_and(DeviceRecord::is_here);
        if from != to || (party.end == End::Cloud && is_here(before) && !is_here(after)) {
            changes.review(Item::Device(device.clone()))?;
        }
        observe(&mut changes, step, (&device, party.end), (before, after))?;
        writes.append(&mut changes.writes);
    }
    Ok(writes)
}

fn observe(
    changes: &mut Changes<'_>,
    step: &Step<'_>,
    (device, end): (&DeviceId, End),
    (before, after): (Option<&DeviceRecord>, Option<&DeviceRecord>),
) -> Result<(), Refused> {
    let mut items = Vec::new();
    if before.map(|one| one.revision) != after.map(|one| one.revision) {
        items.push((Item::Device(device.clone()), after.map(content::of_record)));
    }
    // Who is stale comes back or is offline soon, and neither need be written down.
    let presence = |one: &DeviceRecord| (one.presence, one.reason, one.since);
    let is_sure = after.is_none_or(|after| after.presence != Presence::Stale);
    if end == End::Site && is_sure && before.map(presence) != after.map(presence) {
        let seen = after.and_then(content::of_presence);
        items.push((Item::Presence(device.clone()), seen));
    }
    if let Some((kind, shadow)) = step.shadow {
        let item = Item::Shadow(device.clone(), kind.clone());
        items.push((item, content::of_shadow(shadow)));
    }
    let mut own = items.iter().filter(|(item, _)| step.received != Some(item));
    own.try_for_each(|(item, content)| changes.observe(item, content.as_ref()))
}
