//! Cluster audit log. Writes go to any shard that has an owner. Reads merge all shards.

use std::{cmp::Reverse, sync::atomic::Ordering};

use umbel_core::audit::{AuditId, Entry, Filter};

use super::{
    owner::ENTRIES_MAX,
    rpc::{AppendAudit, ListAudit},
};
use crate::{
    model::{AuditPage, EntryPage, Refused},
    router::FleetRouter,
    rpc::{pagination::trim_page, route::Route},
};

impl FleetRouter {
    /// Whether every node supports the audit log. It is disabled until then.
    pub fn has_audit_log(&self) -> bool {
        self.0.supports::<AppendAudit>()
    }

    /// Appends entries durably. Safe to retry after an unknown outcome: reads remove duplicates.
    pub async fn append_audit(&self, entries: Vec<Entry>) -> Result<(), Refused> {
        let inner = &self.0;
        let shards = &inner.fleet.shards;
        let turn = inner.entries.fetch_add(1, Ordering::Relaxed) % shards.len().max(1);
        let (before, from) = shards.split_at_checked(turn).unwrap_or((shards, &[]));
        let mut all = from.iter().chain(before);
        // Any shard can store an entry, so skip shards without an owner.
        let served = all
            .clone()
            .find(|shard| inner.find_route(shard) != Route::Unavailable);
        let shard = served.or_else(|| all.next()).ok_or(Refused::Unavailable)?;
        let request = AppendAudit {
            shard: shard.id,
            entries,
        };
        inner.call(request).await
    }

    /// Lists entries of the whole cluster, newest first, and the shards that were unavailable.
    pub async fn audit_log(
        &self,
        filter: Filter,
        before: Option<AuditId>,
        limit: usize,
    ) -> Result<AuditPage, Refused> {
        let inner = &self.0;
        if !self.has_audit_log() {
            return Ok(AuditPage {
                missing: inner.fleet.shard_ids(),
                ..AuditPage::default()
            });
        }
        let limit = limit.clamp(1, ENTRIES_MAX);
        let request = |shards| {
            Box::new(ListAudit {
                shards,
                filter: filter.clone(),
                before,
                limit: u32::try_from(limit).unwrap_or(u32::MAX),
            })
        };
        let (pages, missing) = inner.gather(request).await?;
        let EntryPage { entries, next } = merge_pages(pages, limit);
        Ok(AuditPage {
            entries,
            next,
            missing,
        })
    }
}

/// Merges the pages of several owners. Entries older than the newest cursor are left for the next
/// page.
fn merge_pages(pages: Vec<EntryPage>, limit: usize) -> EntryPage {
    let cursors: Vec<_> = pages.iter().filter_map(|page| page.next).collect();
    let mut entries: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
    // A retried entry can be in two shards. The copy with the highest count is the latest.
    entries.sort_by_key(|entry| Reverse((entry.stamp, entry.count)));
    entries.dedup_by_key(|entry| entry.stamp);
    let next = trim_page(
        &mut entries,
        cursors,
        limit,
        |entry| entry.stamp,
        |a, b| b.cmp(a),
    );
    EntryPage { entries, next }
}
