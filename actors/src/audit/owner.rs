//! Audit log storage in this node's shards. Any shard may hold any entry.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use umbel_core::{
    audit::{AuditId, Entry, Filter},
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
/// Maximum rows scanned per page. With a selective filter, a page can be short or empty and still
/// have a cursor.
const SCAN_MAX: usize = 20_000;
/// Maximum size of a page sent to another node.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Rows read from a shard at once.
const ROWS_PER_READ: std::ops::RangeInclusive<usize> = 8..=256;
/// Rows per redaction. At 10 KiB each, they fit in one log entry.
const REDACTION_PAGE: usize = if cfg!(test) { 2 } else { 256 };
/// Readers do not see a provisional entry at first, because its request is probably still running.
const PROVISIONAL_HIDDEN_FOR: Duration = Duration::from_secs(2);
/// The `count` of a provisional entry. The final entry has a higher one, and so wins over it.
pub(super) const PROVISIONAL: u32 = 0;

impl LocalFleet {
    /// Commits entries to a shard. Idempotent.
    pub(crate) async fn append_audit(
        &self,
        shard: ShardId,
        entries: &[Entry],
    ) -> Result<(), Refused> {
        let shard = self.shard_by_id(shard).ok_or(Refused::NotOwner)?;
        let term = shard.term()?;

        let to_row = |entry: &Entry| {
            // An entry from a retry queue can arrive after the redaction has passed its key.
            let mut entry = entry.clone();
            self.redact_entry(&mut entry);
            put_entry(&entry)
        };
        let rows = entries.iter().map(to_row).collect::<Result<_, Refused>>()?;

        let result = self.common.ledger.propose(shard.id, term, rows).await;
        Ok(result?)
    }

    pub(crate) async fn withdraw_audit(&self, shard: ShardId, id: AuditId) -> Result<(), Refused> {
        let term = self.shard_by_id(shard).ok_or(Refused::NotOwner)?.term()?;
        let rows = vec![Write::delete(Table::Audit, id.key())];
        Ok(self.common.ledger.propose(shard, term, rows).await?)
    }

    /// Applies this node's copy of the erasure log. Returns whether the entry changed.
    pub(super) fn redact_entry(&self, entry: &mut Entry) -> bool {
        entry.redact(|device| self.erasures().read().cutoff(device))
    }

    /// See [`crate::FleetRouter::redact_audit`].
    pub(crate) async fn redact_audit(
        &self,
        shard: ShardId,
        erasure_position: u64,
        before: Option<AuditId>,
    ) -> Result<Option<AuditId>, Refused> {
        let is_behind = || self.erasures().read().progress().recorded < erasure_position;
        if is_behind() && (self.load_local_erasures().is_err() || is_behind()) {
            return Err(Refused::Unavailable);
        }
        let shard = self.shard_by_id(shard).ok_or(Refused::NotOwner)?;
        let mut guard = shard.erasures.lock(&shard).await?;
        if before.is_none() {
            // A barrier for entries that were proposed before the erasure. No row has this key.
            guard.commit(vec![Write::delete(Table::Audit, [0])]).await?;
        }

        let start_key = before.map_or_else(Vec::new, |id| id.key().to_vec());
        let mut source = ShardCursor {
            shard: &shard,
            entries: VecDeque::new(),
            last_key: Some(start_key),
        };
        source.fill(REDACTION_PAGE)?;
        let next = source.entries.get(REDACTION_PAGE - 1).map(|entry| entry.id);

        let mut writes = Vec::new();
        for entry in &mut source.entries {
            if self.redact_entry(entry) {
                writes.push(put_entry(entry)?);
            }
        }
        guard.commit(writes).await?;
        Ok(next)
    }
}

fn put_entry(entry: &Entry) -> Result<Write, Refused> {
    let value = codec::encode(FORMAT, entry).map_err(|_too_large| Refused::TooLarge)?;
    Ok(Write::put(Table::Audit, entry.id.key(), value))
}

/// Buffered cursor over one shard's entries.
struct ShardCursor<'a> {
    shard: &'a Shard,
    entries: VecDeque<Entry>,
    /// The last key read. `None` at the end.
    last_key: Option<Vec<u8>>,
}

impl ShardCursor<'_> {
    fn fill(&mut self, limit: usize) -> Result<(), Refused> {
        let Some(after) = self.last_key.take() else {
            return Ok(());
        };

        let rows = self.shard.rows();
        let pairs = rows.scan(Table::Audit, &[], Some(&after), limit)?;
        if pairs.len() == limit {
            self.last_key = pairs.last().map(|(key, _)| key.clone());
        }

        for (_, value) in pairs {
            let entry = codec::decode(FORMAT, &value).map_err(|error| rows.unreadable(&error))?;
            self.entries.push_back(entry);
        }
        Ok(())
    }
}

pub(super) fn page(
    shards: &[Arc<Shard>],
    filter: &Filter,
    before: Option<AuditId>,
    limit: usize,
) -> Result<EntryPage, Refused> {
    let limit = limit.clamp(1, ENTRIES_MAX);
    let batch_size =
        (2 * limit / shards.len().max(1)).clamp(*ROWS_PER_READ.start(), *ROWS_PER_READ.end());

    // Start the scan at the end of the requested time range.
    let until = filter.until.map(|at| AuditId {
        at,
        ..AuditId::default()
    });
    let before = before.into_iter().chain(until).min();
    let start_key = before.map_or_else(Vec::new, |before| before.key().to_vec());

    let mut sources: Vec<_> = shards
        .iter()
        .map(|shard| ShardCursor {
            shard,
            entries: VecDeque::new(),
            last_key: Some(start_key.clone()),
        })
        .collect();
    let now = shards.first().map(|shard| shard.common.clock.shared());
    let is_hidden = |entry: &Entry| {
        entry.count == PROVISIONAL
            && now.is_some_and(|now| now.since(entry.id.at) < PROVISIONAL_HIDDEN_FOR)
    };

    let mut page = EntryPage::default();
    let mut page_bytes = 0;
    for _ in 0..SCAN_MAX {
        for source in &mut sources {
            if source.entries.is_empty() {
                source.fill(batch_size)?;
            }
        }

        // A retry after an unknown outcome can store an entry in two shards. For an aggregated
        // entry, the highest count wins.
        let sort_key = |source: &&mut ShardCursor<'_>| {
            let first = source.entries.front();
            first.map(|entry| (entry.id, entry.count))
        };
        let source = sources.iter_mut().max_by_key(sort_key);
        let entry = source.and_then(|source| source.entries.pop_front());
        let Some(entry) =
            entry.filter(|entry| filter.since.is_none_or(|since| entry.id.at >= since))
        else {
            page.next = None;
            return Ok(page);
        };

        if page.entries.len() >= limit || page_bytes > PAGE_BYTES_MAX {
            return Ok(page);
        }
        page.next = Some(entry.id);
        if filter.matches(&entry) && !is_hidden(&entry) {
            page_bytes += entry.estimated_bytes();
            page.entries.push(entry);
        }
    }
    Ok(page)
}
