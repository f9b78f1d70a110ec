//! The part of the audit log that lies in the shards of this node. Any shard may hold any entry.

use std::{collections::VecDeque, sync::Arc};

use umbel_core::{
    audit::{Entry, Filter, Stamp},
    ids::ShardId,
};
use umbel_storage::{
    codec,
    table::{Table, Write},
};

use crate::{
    fleet::LocalFleet,
    model::{EntryPage, Refused},
    shard::Shard,
};

/// Format of a row.
const FORMAT: u8 = 1;
/// Most entries in a page.
pub const ENTRIES_MAX: usize = 1_000;
/// Most rows looked at for one page: a page of a rare kind may be short or empty and still have a next one.
const LOOKS_MAX: usize = 20_000;
/// What a page weighs at most when it goes to another node.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Rows read from a shard at once.
const ROWS: std::ops::RangeInclusive<usize> = 8..=256;

impl LocalFleet {
    /// Makes entries durable in a shard. Doing it twice is doing it once.
    pub(crate) async fn note(&self, shard: ShardId, entries: &[Entry]) -> Result<(), Refused> {
        let shard = self.numbered(shard).ok_or(Refused::NotOwner)?;
        let term = shard.term()?;
        let row = |entry: &Entry| {
            let value = codec::encode(FORMAT, entry).map_err(|_too_large| Refused::TooLarge)?;
            Ok(Write::put(Table::Audit, entry.stamp.key(), value))
        };
        let rows = entries.iter().map(row).collect::<Result<_, Refused>>()?;
        let noted = self.common.ledger.propose(shard.id, term, rows).await;
        Ok(noted?)
    }
}

/// The rows of one shard, read some at a time.
struct Source<'a> {
    shard: &'a Shard,
    rows: VecDeque<Entry>,
    /// The key to go on after; none once there are no more.
    after: Option<Vec<u8>>,
}

impl Source<'_> {
    fn fill(&mut self, limit: usize) -> Result<(), Refused> {
        let Some(after) = self.after.take() else {
            return Ok(());
        };
        let rows = self.shard.rows();
        let pairs = rows.scan(Table::Audit, &[], Some(&after), limit)?;
        if pairs.len() == limit {
            self.after = pairs.last().map(|(key, _)| key.clone());
        }
        for (_, value) in pairs {
            let entry = codec::decode(FORMAT, &value).map_err(|why| rows.unreadable(&why))?;
            self.rows.push_back(entry);
        }
        Ok(())
    }
}

pub(super) fn page(
    shards: &[Arc<Shard>],
    filter: &Filter,
    before: Option<Stamp>,
    limit: usize,
) -> Result<EntryPage, Refused> {
    let limit = limit.clamp(1, ENTRIES_MAX);
    let at_once = (2 * limit / shards.len().max(1)).clamp(*ROWS.start(), *ROWS.end());
    // Nothing is later than what begins with the end of the time asked for.
    let until = filter.until.map(|at| Stamp {
        at,
        ..Stamp::default()
    });
    let before = before.into_iter().chain(until).min();
    let after = before.map_or_else(Vec::new, |before| before.key().to_vec());
    let mut sources: Vec<_> = shards
        .iter()
        .map(|shard| Source {
            shard,
            rows: VecDeque::new(),
            after: Some(after.clone()),
        })
        .collect();
    let (mut page, mut bytes) = (EntryPage::default(), 0);
    for _ in 0..LOOKS_MAX {
        for source in &mut sources {
            if source.rows.is_empty() {
                source.fill(at_once)?;
            }
        }
        // An entry may be in two shards, if nobody knew whether it was written: of a sum the last counts.
        let latest = |source: &&mut Source<'_>| {
            let first = source.rows.front();
            first.map(|entry| (entry.stamp, entry.count))
        };
        let source = sources.iter_mut().max_by_key(latest);
        let entry = source.and_then(|source| source.rows.pop_front());
        let Some(entry) =
            entry.filter(|entry| filter.since.is_none_or(|since| entry.stamp.at >= since))
        else {
            page.next = None;
            return Ok(page);
        };
        if page.entries.len() >= limit || bytes > PAGE_BYTES_MAX {
            return Ok(page);
        }
        page.next = Some(entry.stamp);
        if filter.matches(&entry) {
            bytes += entry.weight();
            page.entries.push(entry);
        }
    }
    Ok(page)
}
