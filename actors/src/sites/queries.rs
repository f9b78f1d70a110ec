//! What waits in the outboxes of some shards, and what their logs say. All of it blocks.

use std::{collections::BTreeMap, sync::Arc};

use umbel_core::{
    ids::{ClientId, DeviceId, ShardId},
    sites::{Backlog, Conflict, Item},
    time::Timestamp,
};
use umbel_storage::table::{Table, Write};

use super::{
    rows::{self, Changes, PAGE, Unsent},
    rpc::{Change, Collected, ConflictPage, Party, Ticket},
};
use crate::{metrics::SITE_SKIPPED, model::Refused, records, shard::Shard};

/// What one change may weigh: it has to fit the body of a request.
const CHANGE_BYTES_MAX: usize = 240 << 10;
/// Changes in a batch, and reviews: the other end has to be done with them within a request.
const CHANGES_MAX: usize = 256;
const REVIEWS_MAX: usize = 128;
/// What a page of conflicts weighs at most.
const CONFLICT_BYTES_MAX: usize = 2 << 20;

impl Collected {
    /// Adds those of other shards, as far as there is room. One change always has.
    pub(crate) fn add(&mut self, other: Self, bytes_max: usize) {
        self.has_more |= other.has_more;
        self.reviews.extend(other.reviews);
        self.changes.extend(other.changes);
        let mut bytes = 0;
        let fitting = self.changes.iter().take_while(|(_, change)| {
            bytes += change.weight();
            bytes <= bytes_max
        });
        let fitting = fitting.count().clamp(1, CHANGES_MAX);
        self.has_more |= self.changes.len() > fitting || !self.reviews.is_empty();
        self.changes.truncate(fitting);
        self.reviews.truncate(REVIEWS_MAX);
    }
}

/// What is next for a site.
pub(crate) fn collect(
    shards: &[Arc<Shard>],
    party: &Party,
    bytes_max: usize,
) -> Result<Collected, Refused> {
    let (mut all, mut bytes) = (Collected::default(), 0);
    let prefix = rows::of_site(&party.site);
    for shard in shards {
        let (mut gone, mut has_reviews) = (old_conflicts(shard, &prefix)?, false);
        rows::walk(
            shard.rows(),
            (Table::Outbox, &prefix),
            None,
            |key, value| {
                let ticket = Ticket {
                    shard: shard.id,
                    key: key.to_vec(),
                };
                let is_full = bytes >= bytes_max || all.changes.len() >= CHANGES_MAX;
                match rows::decode(shard.rows(), value)? {
                    Unsent::Review(item) if all.reviews.len() < REVIEWS_MAX => {
                        has_reviews = true;
                        all.reviews.push((ticket, item));
                    },
                    unsent @ (Unsent::Item(_) | Unsent::Conflict(_) | Unsent::Moved(_))
                        if !has_reviews && !is_full =>
                    {
                        match change(shard, party, unsent)? {
                            Some(change) => {
                                bytes += change.weight();
                                all.changes.push((ticket, change));
                            },
                            None => gone.push(Write::delete(
                                Table::Outbox,
                                [prefix.as_bytes(), key].concat(),
                            )),
                        }
                    },
                    Unsent::Review(_)
                    | Unsent::Item(_)
                    | Unsent::Conflict(_)
                    | Unsent::Moved(_) => {
                        all.has_more = true;
                        return Ok(false);
                    },
                }
                Ok(gone.len() < 2 * PAGE)
            },
        )?;
        if !gone.is_empty() {
            // Nobody waits: what is refused is found again.
            drop(shard.common.ledger.propose(shard.id, shard.term()?, gone));
        }
    }
    Ok(all)
}

/// What an entry of the outbox stands for; `None` if that is gone, or cannot be sent.
fn change(shard: &Shard, party: &Party, unsent: Unsent) -> Result<Option<Change>, Refused> {
    let stored = shard.rows();
    let item = match unsent {
        Unsent::Review(item) | Unsent::Item(item) | Unsent::Moved(item) => item,
        Unsent::Conflict(position) => {
            let key = rows::of_site(&party.site) + &position;
            return Ok(rows::get(stored, Table::Conflict, &key)?.map(Change::Conflict));
        },
    };
    let replica = Changes::new(stored, party, Timestamp::default())
        .load(&item)?
        .replica;
    let mut version = 0;
    if let Item::Shadow(device, kind) = &item {
        let key = records::shadow_key(&ClientId::from(device.clone()), kind);
        if let Some(row) = stored.get(Table::Shadow, &key)? {
            version = stored.decode_shadow(&row)?.version;
        }
    }
    let change = Change::Item {
        item,
        replica,
        version,
    };
    if change.weight() > CHANGE_BYTES_MAX {
        metrics::counter!(SITE_SKIPPED).increment(1);
        tracing::warn!(site = party.site, item = ?change.item(), "site sync skips an item that is too large");
        return Ok(None);
    }
    Ok(Some(change))
}

/// Removes some of the conflicts that are older than the audit log is kept.
fn old_conflicts(shard: &Shard, prefix: &str) -> Result<Vec<Write>, Refused> {
    let kept = u64::try_from(shard.common.config.audit_kept.as_millis()).unwrap_or(u64::MAX);
    if kept == 0 {
        return Ok(Vec::new());
    }
    let oldest = shard.common.clock.shared().millis().saturating_sub(kept);
    let after = prefix.to_owned() + &Conflict::position_of(Timestamp::from_millis(oldest));
    let old = shard.rows().scan(
        Table::Conflict,
        prefix.as_bytes(),
        Some(after.as_bytes()),
        PAGE,
    )?;
    let gone = old
        .into_iter()
        .map(|(key, _)| Write::delete(Table::Conflict, key));
    Ok(gone.collect())
}

/// What waits for a site, or for each.
pub(crate) fn backlog(
    shards: &[Arc<Shard>],
    site: Option<&str>,
    most: u64,
) -> Result<BTreeMap<String, Backlog>, Refused> {
    let mut all = BTreeMap::<String, Backlog>::new();
    for shard in shards {
        for site in site.map_or_else(|| shard.sites.sites(), |site| vec![site.to_owned()]) {
            let (prefix, mut here) = (rows::of_site(&site), Backlog::default());
            rows::walk(shard.rows(), (Table::Outbox, &prefix), None, |key, _| {
                let oldest = Unsent::time(key);
                here += Backlog { count: 1, oldest };
                Ok(here.count < most)
            })?;
            *all.entry(site).or_default() += here;
        }
    }
    Ok(all)
}

impl ConflictPage {
    /// Adds those of other shards. What lies beyond the shortest look is on the next page.
    pub(crate) fn add(&mut self, other: Self, limit: usize) {
        self.next = self.next.take().into_iter().chain(other.next).min();
        self.conflicts.extend(other.conflicts);
        if let Some(next) = &self.next {
            self.conflicts.retain(|position, _| position <= next);
        }
        let mut bytes = 0;
        let fitting = self.conflicts.values().take_while(|conflict| {
            bytes += conflict.weight();
            bytes <= CONFLICT_BYTES_MAX
        });
        let fitting = fitting.count().min(limit).max(1);
        while self.conflicts.len() > fitting {
            self.conflicts.pop_last();
            self.next = self.conflicts.keys().next_back().cloned();
        }
    }
}

/// The conflicts of a site after a position.
pub(crate) fn conflicts(
    shards: &[Arc<Shard>],
    (site, device): (&str, Option<&DeviceId>),
    after: Option<&str>,
    limit: usize,
) -> Result<ConflictPage, Refused> {
    let (mut all, prefix) = (ConflictPage::default(), rows::of_site(site));
    for shard in shards {
        let home = device.map(|device| ShardId::of(device.as_str(), shard.common.ledger.shards()));
        if home.is_some_and(|home| home != shard.id) {
            continue;
        }
        let mut page = ConflictPage::default();
        rows::walk(
            shard.rows(),
            (Table::Conflict, &prefix),
            after,
            |position, value| {
                let conflict: Conflict = rows::decode(shard.rows(), value)?;
                if device.is_none() || conflict.item.device() == device {
                    let position = String::from_utf8_lossy(position).into_owned();
                    page.conflicts.insert(position, conflict);
                }
                // One more tells that there is another page.
                Ok(page.conflicts.len() <= limit)
            },
        )?;
        all.add(page, limit);
    }
    Ok(all)
}
