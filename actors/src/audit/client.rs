//! The audit log of the cluster: written to whichever shard has an owner, read from all.

use std::sync::atomic::Ordering;

use umbel_core::{
    audit::{Entry, Filter, Stamp},
    cluster::Release,
};

use super::{FleetRouter, odd, route::Way};
use crate::{
    fleet::audit::ENTRIES_MAX,
    model::{AuditPage, EntryPage, Refused},
    remote::{Answer, Look, Verb},
};

impl FleetRouter {
    /// Whether every member of the cluster can read the audit log. Until then there is none.
    pub fn has_audit_log(&self) -> bool {
        self.0.nodes.oldest_release() >= Release::V0_2
    }

    /// Makes entries durable. An entry whose outcome is not known may be noted again, and is then shown once.
    pub async fn note(&self, entries: Vec<Entry>) -> Result<(), Refused> {
        if !self.has_audit_log() {
            return Err(Refused::Unavailable);
        }
        let inner = &self.0;
        let shards = &inner.fleet.shards;
        let turn = inner.entries.fetch_add(1, Ordering::Relaxed) % shards.len().max(1);
        let (before, from) = shards.split_at_checked(turn).unwrap_or((shards, &[]));
        let mut all = from.iter().chain(before);
        // An entry belongs nowhere: it need not wait for an owner while another shard has one.
        let served = all.clone().find(|shard| inner.way(shard) != Way::Nowhere);
        let shard = served.or_else(|| all.next()).ok_or(Refused::Unavailable)?;
        let verb = Verb::Note {
            shard: shard.id,
            entries,
        };
        let answer = inner.route(shard, verb).await?;
        if answer == Answer::Done {
            Ok(())
        } else {
            Err(odd(&"audit log", &answer))
        }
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
            let missing = inner.fleet.shards.iter().map(|shard| shard.id);
            return Ok(AuditPage {
                missing: missing.collect(),
                ..AuditPage::default()
            });
        }
        let limit = limit.clamp(1, ENTRIES_MAX);
        let ask = |shards| {
            Verb::Entries(Box::new(Look {
                shards,
                filter: filter.clone(),
                before,
                limit: u32::try_from(limit).unwrap_or(u32::MAX),
            }))
        };
        let (answers, missing) = inner.gather(ask).await?;
        let mut pages = Vec::with_capacity(answers.len());
        for answer in answers {
            if let Answer::Entries(page) = answer {
                pages.push(page);
            } else {
                return Err(odd(&"audit log", &answer));
            }
        }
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
    let looked = pages.iter().filter_map(|page| page.next).max();
    let mut entries: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
    if let Some(looked) = looked {
        entries.retain(|entry| entry.stamp >= looked);
    }
    entries.sort_by_key(|entry| std::cmp::Reverse((entry.stamp, entry.count)));
    entries.dedup_by_key(|entry| entry.stamp);
    let mut next = looked;
    if entries.len() > limit {
        entries.truncate(limit);
        next = entries.last().map(|entry| entry.stamp);
    }
    EntryPage { entries, next }
}
