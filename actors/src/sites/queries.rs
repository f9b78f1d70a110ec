//! Reads of site outboxes and conflict logs. All functions block.

use std::{collections::BTreeMap, sync::Arc};

use umbel_core::{
    device::Kind,
    ids::{ClientId, DeviceId, ShardId},
    sites::{Backlog, Conflict, Sighting, SyncItem, SyncSide},
    time::Timestamp,
};
use umbel_storage::table::{Table, Write};

use super::{
    rows::{self, OutboxEntry, PAGE, SiteWrites},
    rpc::{BatchOrder, Change, ConflictPage, LinkedSite, OutboxBatch, Ticket},
};
use crate::{metrics::SITE_SKIPPED, model::Refused, records, shard::Shard};

/// Maximum size of one change, which must fit in a request body.
const CHANGE_BYTES_MAX: usize = 240 << 10;
/// Maximum number of changes per batch. The peer must process a batch within one request, which
/// also limits reviews.
const CHANGES_MAX: usize = 256;
const REVIEWS_MAX: usize = 128;
/// Maximum number of deletions that one batch reads past on one node.
const POSTPONED_MAX: usize = 50_000;
/// Maximum size of a page of conflicts.
const CONFLICT_BYTES_MAX: usize = 2 << 20;

impl OutboxBatch {
    /// Merges the batch of other shards, up to the limits. The first change is always kept.
    pub(crate) fn add(&mut self, other: Self, bytes_max: usize, order: BatchOrder) {
        self.has_more |= other.has_more;
        self.reviews.extend(other.reviews);
        self.changes.extend(other.changes);
        if order == BatchOrder::DeletionsLast {
            self.changes.sort_by_key(|(_, change)| change.is_deletion());
        }

        let mut bytes = 0;
        let within_limit = self.changes.iter().take_while(|(_, change)| {
            bytes += change.estimated_bytes();
            bytes <= bytes_max
        });
        let within_limit = within_limit.count().clamp(1, CHANGES_MAX);
        self.has_more |= self.changes.len() > within_limit || !self.reviews.is_empty();
        self.changes.truncate(within_limit);
        self.reviews.truncate(REVIEWS_MAX);
    }
}

/// Collects the next batch from a site's outboxes.
pub(crate) fn collect(
    shards: &[Arc<Shard>],
    link: &LinkedSite,
    bytes_max: usize,
    order: BatchOrder,
) -> Result<OutboxBatch, Refused> {
    let mut batch = OutboxBatch::default();
    let mut postponed = OutboxBatch::default();
    let mut postponed_count = 0;
    let mut batch_bytes = 0;
    let prefix = rows::site_prefix(&link.site);

    for shard in shards {
        let mut deletions = delete_expired_conflicts(shard, &prefix)?;
        let mut has_reviews = false;
        rows::scan_while(shard.rows(), Table::Outbox, &prefix, None, |key, value| {
            let ticket = Ticket {
                shard: shard.id,
                key: key.to_vec(),
            };
            let is_full = batch_bytes >= bytes_max || batch.changes.len() >= CHANGES_MAX;
            match rows::decode(shard.rows(), value)? {
                OutboxEntry::Review(item) if batch.reviews.len() < REVIEWS_MAX => {
                    has_reviews = true;
                    batch.reviews.push((ticket, item));
                },
                entry @ (OutboxEntry::Item(_)
                | OutboxEntry::Conflict(_)
                | OutboxEntry::Moved(_))
                    if !has_reviews && !is_full =>
                {
                    match load_change(shard, link, entry)? {
                        Some(change)
                            if order == BatchOrder::DeletionsLast && change.is_deletion() =>
                        {
                            postponed_count += 1;
                            if postponed_count <= CHANGES_MAX {
                                postponed.changes.push((ticket, change));
                            } else {
                                postponed.has_more = true;
                            }
                            return Ok(postponed_count < POSTPONED_MAX);
                        },
                        Some(change) => {
                            batch_bytes += change.estimated_bytes();
                            batch.changes.push((ticket, change));
                        },
                        None => deletions.push(Write::delete(
                            Table::Outbox,
                            [prefix.as_bytes(), key].concat(),
                        )),
                    }
                },
                OutboxEntry::Review(_)
                | OutboxEntry::Item(_)
                | OutboxEntry::Conflict(_)
                | OutboxEntry::Moved(_) => {
                    batch.has_more = true;
                    return Ok(false);
                },
            }
            Ok(deletions.len() < 2 * PAGE)
        })?;

        if !deletions.is_empty() {
            // Not awaited: if the proposal fails, the next scan finds the rows again.
            drop(
                shard
                    .common
                    .ledger
                    .propose(shard.id, shard.term()?, deletions),
            );
        }
    }

    if postponed_count > 0 {
        batch.add(postponed, bytes_max, order);
    }
    Ok(batch)
}

/// Loads the change for an outbox entry. Returns `None` if it no longer exists or cannot be sent.
fn load_change(
    shard: &Shard,
    link: &LinkedSite,
    entry: OutboxEntry,
) -> Result<Option<Change>, Refused> {
    let shard_rows = shard.rows();
    let is_move = matches!(entry, OutboxEntry::Moved(_));
    let item = match entry {
        OutboxEntry::Review(item) | OutboxEntry::Item(item) | OutboxEntry::Moved(item) => item,
        OutboxEntry::Conflict(position) => {
            let key = rows::site_prefix(&link.site) + &position;
            return Ok(rows::get(shard_rows, Table::Conflict, &key)?.map(Change::Conflict));
        },
    };

    let mut replica = SiteWrites::new(shard_rows, link, Timestamp::default())
        .load(&item)?
        .replica;
    let mut version = 0;
    if let SyncItem::Shadow(device, kind) = &item {
        let key = records::shadow_key(&ClientId::from(device.clone()), kind);
        if let Some(row) = shard_rows.get(Table::Shadow, &key)? {
            version = shard_rows.decode_shadow(&row)?.version;
        }
    } else if let SyncItem::Device(device) = &item
        && let Some(record) = shard_rows.device(&device.clone().into())?
        && record.kind == Kind::Device
    {
        let sighting = match link.side {
            SyncSide::Cloud => Sighting::of(&record, &replica, shard.common.clock.shared()),
            SyncSide::Site => Sighting::at_site(&record),
        };
        version = match sighting {
            Some(sighting) => sighting.to_version(),
            None if is_move => Sighting::REQUEST,
            None => 0,
        };
    }

    if let (SyncItem::Device(device) | SyncItem::Shadow(device, _), SyncSide::Cloud) =
        (&item, link.side)
        && !replica.exists()
        && let Some(record) = shard_rows.device(&device.clone().into())?
        && record.kind == Kind::Device
        && record.attributes.site.as_ref() != Some(&link.site)
    {
        replica.set_new_site(record.attributes.site.as_deref().unwrap_or_default());
    }

    let change = Change::Item {
        item,
        replica,
        version,
    };
    if change.estimated_bytes() > CHANGE_BYTES_MAX {
        metrics::counter!(SITE_SKIPPED).increment(1);
        tracing::warn!(site = link.site, item = ?change.item(), "site sync skips an item that is too large");
        return Ok(None);
    }
    Ok(Some(change))
}

/// Returns deletes for one page of conflicts that are older than the audit log retention.
fn delete_expired_conflicts(shard: &Shard, prefix: &str) -> Result<Vec<Write>, Refused> {
    let retention_millis =
        u64::try_from(shard.common.config.audit_retention.as_millis()).unwrap_or(u64::MAX);
    if retention_millis == 0 {
        return Ok(Vec::new());
    }

    let cutoff_millis = shard
        .common
        .clock
        .shared()
        .millis()
        .saturating_sub(retention_millis);
    let after = prefix.to_owned() + &Conflict::position_at(Timestamp::from_millis(cutoff_millis));
    let expired = shard.rows().scan(
        Table::Conflict,
        prefix.as_bytes(),
        Some(after.as_bytes()),
        PAGE,
    )?;
    let deletions = expired
        .into_iter()
        .map(|(key, _)| Write::delete(Table::Conflict, key));
    Ok(deletions.collect())
}

/// Returns the outbox backlog of one site, or of all sites.
pub(crate) fn backlog(
    shards: &[Arc<Shard>],
    site: Option<&str>,
    limit: u64,
) -> Result<BTreeMap<String, Backlog>, Refused> {
    let mut backlogs = BTreeMap::<String, Backlog>::new();
    for shard in shards {
        for site in site.map_or_else(|| shard.sites.sites(), |site| vec![site.to_owned()]) {
            let prefix = rows::site_prefix(&site);
            let mut backlog = Backlog::default();
            rows::scan_while(shard.rows(), Table::Outbox, &prefix, None, |key, _| {
                let oldest = OutboxEntry::queued_at(key);
                backlog += Backlog { count: 1, oldest };
                Ok(backlog.count < limit)
            })?;
            *backlogs.entry(site).or_default() += backlog;
        }
    }
    Ok(backlogs)
}

impl ConflictPage {
    /// Merges the page of other shards. Conflicts beyond the smallest cursor are left for the next
    /// page.
    pub(crate) fn add(&mut self, other: Self, limit: usize) {
        self.next = self.next.take().into_iter().chain(other.next).min();
        self.conflicts.extend(other.conflicts);
        if let Some(next) = &self.next {
            self.conflicts.retain(|position, _| position <= next);
        }

        let mut bytes = 0;
        let within_limit = self.conflicts.values().take_while(|conflict| {
            bytes += conflict.estimated_size();
            bytes <= CONFLICT_BYTES_MAX
        });
        let within_limit = within_limit.count().min(limit).max(1);
        while self.conflicts.len() > within_limit {
            self.conflicts.pop_last();
            self.next = self.conflicts.keys().next_back().cloned();
        }
    }
}

/// The conflicts of a site after a position.
pub(crate) fn conflicts(
    shards: &[Arc<Shard>],
    site: &str,
    device: Option<&DeviceId>,
    after: Option<&str>,
    limit: usize,
) -> Result<ConflictPage, Refused> {
    let mut merged = ConflictPage::default();
    let prefix = rows::site_prefix(site);
    for shard in shards {
        let device_shard =
            device.map(|device| ShardId::for_key(device.as_str(), shard.common.ledger.shards()));
        if device_shard.is_some_and(|device_shard| device_shard != shard.id) {
            continue;
        }

        let mut page = ConflictPage::default();
        rows::scan_while(
            shard.rows(),
            Table::Conflict,
            &prefix,
            after,
            |position, value| {
                let conflict: Conflict = rows::decode(shard.rows(), value)?;
                if device.is_none() || conflict.item.device() == device {
                    let position = String::from_utf8_lossy(position).into_owned();
                    page.conflicts.insert(position, conflict);
                }
                // One extra row shows that there is a next page.
                Ok(page.conflicts.len() <= limit)
            },
        )?;
        merged.add(page, limit);
    }
    Ok(merged)
}
