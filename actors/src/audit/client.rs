//! The audit log of the cluster: written to whichever shard has an owner, read from all.

use std::{cmp::Reverse, sync::atomic::Ordering};

use umbel_core::audit::{Entry, Filter, Stamp};

use super::{
    owner::ENTRIES_MAX,
    rpc::{AppendAudit, ListAudit},
};
use crate::{
    model::{AuditPage, EntryPage, Refused},
    router::FleetRouter,
    rpc::{pagination::trim_page, route::Way},
};

impl FleetRouter {
    /// Whether every member of the cluster can read the audit log. Until then there is none.
    pub fn has_audit_log(&self) -> bool {
        self.0.supports::<AppendAudit>()
    }

    /// Makes entries durable. An entry whose outcome is not known may be noted again, and is then shown once.
    pub async fn note(&self, entries: Vec<Entry>) -> Result<(), Refused> {
        let inner = &self.0;
        let shards = &inner.fleet.shards;
        let turn = inner.entries.fetch_add(1, Ordering::Relaxed) % shards.len().max(1);
        let (before, from) = shards.split_at_checked(turn).unwrap_or((shards, &[]));
        let mut all = from.iter().chain(before);
        // An entry belongs nowhere: it need not wait for an owner while another shard has one.
        let served = all.clone().find(|shard| inner.way(shard) != Way::Nowhere);
        let shard = served.or_else(|| all.next()).ok_or(Refused::Unavailable)?;
        let request = AppendAudit {
            shard: shard.id,
            entries,
        };
        inner.call(request).await
    }

    /// Entries of the whole cluster, the latest first, and the shards that nobody could read.
    pub async fn audit_log(
        &self,
        filter: Filter,
        before: Option<Stamp>,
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
        let EntryPage { entries, next } = merge(pages, limit);
        Ok(AuditPage {
            entries,
            next,
            missing,
        })
    }
}

/// Pages of several owners as one. What is older than the end of the shortest look is on the next page.
fn merge(pages: Vec<EntryPage>, limit: usize) -> EntryPage {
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
