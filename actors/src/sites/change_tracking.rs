//! Site sync rows that are committed together with a device change.

use std::time::Duration;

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

/// Minimum time before the cloud announces again that a device is in service. The site may have run
/// release 0.3 the first time.
const IN_SERVICE_REPEAT_INTERVAL: Duration = Duration::from_hours(24);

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
pub(crate) fn linked_site_of(
    shard: &Shard,
    device: &DeviceId,
    record: Option<&DeviceRecord>,
) -> Result<Option<LinkedSite>, Refused> {
    if let Some(record) = filter_device_record(record) {
        return Ok(shard.sites.linked_site(record.attributes.site.as_deref()));
    }
    let home_site: Option<String> =
        rows::get(shard.rows(), Table::Replica, &rows::home_site_key(device))?;
    Ok(home_site.and_then(|site| shard.sites.linked_site(Some(&site))))
}

/// Builds the sync rows for a decision in a shard that tracks sites.
pub(crate) fn writes(
    shard: &Shard,
    change: &PendingChange<'_>,
    now: Timestamp,
) -> Result<Vec<Write>, Refused> {
    let before = filter_device_record(change.before);
    let after = match change.record {
        RecordChange::Keep => before,
        RecordChange::Put(record) => filter_device_record(Some(record)),
        RecordChange::Remove => None,
    };
    let is_app = before.is_none() && after.is_none() && change.shadow.is_none();
    let Some(device) = change.client.as_device().filter(|_| !is_app) else {
        return Ok(Vec::new());
    };

    let old_link = linked_site_of(shard, &device, before)?;
    let new_link = match after {
        Some(_) => linked_site_of(shard, &device, after)?,
        None => old_link.clone(),
    };

    let mut writes = Vec::new();
    if let Some(old_link) = &old_link {
        let home_key = rows::home_site_key(&device);
        match (before, after) {
            (Some(_), None) => writes.push(rows::put(Table::Replica, home_key, &old_link.site)?),
            (None, Some(_)) => writes.push(Write::delete(Table::Replica, home_key)),
            (Some(_), Some(_)) | (None, None) => {},
        }
        if new_link.as_ref() != Some(old_link) {
            let mut site_writes = SiteWrites::new(shard.rows(), old_link, now);
            site_writes.queue_review(SyncItem::Device(device.clone()))?;
            writes.append(&mut site_writes.writes);
        }
    }

    if let Some(link) = &new_link {
        let mut site_writes = SiteWrites::new(shard.rows(), link, now);
        // In the cloud, the presence that the site reports applies again once the device is no
        // longer directly connected.
        let is_local = |record: Option<&DeviceRecord>| record.is_some_and(DeviceRecord::is_local);
        if old_link != new_link
            || (link.side == SyncSide::Cloud && is_local(before) && !is_local(after))
        {
            site_writes.queue_review(SyncItem::Device(device.clone()))?;
        }
        if old_link != new_link && link.side == SyncSide::Cloud {
            site_writes.resend_credentials(&device)?;
        }
        track_changed_items(&mut site_writes, change, &device, link.side, before, after)?;
        writes.append(&mut site_writes.writes);
    }
    Ok(writes)
}

fn track_changed_items(
    site_writes: &mut SiteWrites<'_>,
    change: &PendingChange<'_>,
    device: &DeviceId,
    side: SyncSide,
    before: Option<&DeviceRecord>,
    after: Option<&DeviceRecord>,
) -> Result<(), Refused> {
    let mut items = Vec::new();
    if before.map(|record| record.revision) != after.map(|record| record.revision) {
        items.push((
            SyncItem::Device(device.clone()),
            after.map(content::encode_record),
        ));
    }

    // A stale device soon reconnects or goes offline, so the stale state is not recorded.
    let presence_of = |record: &DeviceRecord| {
        // A device that sends only shadow requests has no other sign of life.
        let last_request = record
            .last_seen
            .filter(|_| record.presence == Presence::Never);
        (record.presence, record.reason, record.since, last_request)
    };
    let is_stable = after.is_none_or(|after| after.presence != Presence::Stale);
    if side == SyncSide::Site && is_stable && before.map(presence_of) != after.map(presence_of) {
        let encoded = after.and_then(content::encode_presence);
        items.push((SyncItem::Presence(device.clone()), encoded));
    }

    if side == SyncSide::Cloud
        && items.is_empty()
        && let Some((before, after)) = before.zip(after)
    {
        announce_in_service(site_writes, device, before, after)?;
    }

    if let Some((kind, shadow)) = change.shadow {
        let item = SyncItem::Shadow(device.clone(), kind.clone());
        items.push((item, content::encode_shadow(shadow)));
    }

    let mut local_items = items
        .iter()
        .filter(|(item, _)| change.received != Some(item));
    local_items.try_for_each(|(item, content)| site_writes.observe(item, content.as_ref()))
}

/// Resends an unchanged record, because it carries the time at which the device was last seen.
fn announce_in_service(
    site_writes: &mut SiteWrites<'_>,
    device: &DeviceId,
    before: &DeviceRecord,
    after: &DeviceRecord,
) -> Result<(), Refused> {
    let [seen_before, seen_at] = [before, after].map(DeviceRecord::last_seen_outside_site);
    if seen_at <= seen_before {
        return Ok(());
    }

    let stored = site_writes.load(&SyncItem::Device(device.clone()))?;
    let is_first = seen_before.is_none_or(|at| stored.replica.may_be_deleted_since(at));
    let repeat_at = Timestamp::from_millis(stored.queued_at) + IN_SERVICE_REPEAT_INTERVAL;
    if stored.replica.exists() && (is_first || seen_at >= Some(repeat_at)) {
        site_writes.store(stored, true)?;
    }
    Ok(())
}
