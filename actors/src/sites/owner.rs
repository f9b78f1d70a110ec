//! Owner side of site sync requests. Site links are stored in the first shard and managed by its
//! owner.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::try_join_all;
use umbel_core::{
    ids::ShardId,
    sites::{Content, Link},
};
use umbel_storage::table::{Table, Write};

use super::{
    bulk, merge_rules, queries,
    rows::{self, LINK, SiteWrites},
    rpc::{Job, LinkedSite, SiteResponse, Task, Verdict},
};
use crate::{device::sync, fleet::LocalFleet, model::Refused, shard::Shard};

/// The shard that stores site links.
pub(crate) const LINK_SHARD: ShardId = ShardId(0);

pub(super) fn links(
    shard: &Shard,
    site: Option<String>,
) -> Result<(BTreeMap<String, Link>, u64), Refused> {
    let (stored, term) = (shard.rows(), shard.term()?);
    let links = match site {
        Some(site) => {
            let link = rows::get(stored, Table::Replica, &format!("{LINK}{site}"))?;
            link.map(|link| (site, link)).into_iter().collect()
        },
        None => rows::by_site(stored, LINK)?,
    };
    let restores = stored.skipped_versions()?;
    shard.ensure_term(term).map(|()| (links, restores))
}

pub(super) async fn swap(
    shard: &Shard,
    site: &str,
    (before, after): (Option<Link>, Option<Link>),
) -> Result<bool, Refused> {
    let mut guard = shard.sites.writer.lock(shard).await?;
    let key = format!("{LINK}{site}");
    let stored = rows::get(shard.rows(), Table::Replica, &key)?;
    if stored == after || stored != before {
        // A retry after a lost response finds the new value already stored.
        return guard.ensure_term().map(|()| stored == after);
    }
    let write = match after {
        Some(link) => rows::put(Table::Replica, key, &link)?,
        None => Write::delete(Table::Replica, key),
    };
    guard.commit(vec![write]).await.map(|()| true)
}

pub(super) async fn each(
    fleet: &LocalFleet,
    shards: &[ShardId],
    party: LinkedSite,
    task: Task,
) -> Result<SiteResponse, Refused> {
    match task {
        Task::Collect(bytes) => {
            let collect = move |all: &[Arc<Shard>]| queries::collect(all, &party, bytes as usize);
            fleet
                .read_all(shards, collect)
                .await
                .map(SiteResponse::Collected)
        },
        Task::Conflicts(after, device, limit) => {
            let find = move |all: &[Arc<Shard>]| {
                let whose = (party.site.as_str(), device.as_ref());
                queries::conflicts(all, whose, after.as_deref(), limit as usize)
            };
            fleet
                .read_all(shards, find)
                .await
                .map(SiteResponse::Conflicts)
        },
        Task::Settle(receipts) => {
            let all = fleet.owned(shards)?.into_iter();
            try_join_all(all.map(|shard| bulk::apply_receipts(shard, &party, &receipts))).await?;
            Ok(SiteResponse::Done(true))
        },
        Task::Fill(_) | Task::Show(_) | Task::Forget => {
            let all = fleet.owned(shards)?.into_iter();
            let done = try_join_all(
                all.map(|shard| bulk::run_site_task(shard, party.clone(), task.clone())),
            )
            .await?;
            Ok(SiteResponse::Done(!done.contains(&false)))
        },
    }
}

/// Runs a job for a certificate that belongs to no device.
pub(super) async fn run_unassigned_job(
    shard: &Shard,
    site: &str,
    job: Job,
) -> Result<(Verdict, Option<Content>), Refused> {
    let mut guard = shard.sites.writer.lock(shard).await?;
    let now = shard.common.clock.shared();
    let Some(party) = shard.sites.party(Some(site)) else {
        return Ok((Verdict::Later, None));
    };
    let (writes, content) = match job {
        Job::Observe(item, content) => (
            sync::observe_elsewhere(shard, &party, &item, &content)?,
            None,
        ),
        Job::Receive(_, incoming) if incoming.item.is_writable_by(party.end.other()) => {
            let mut changes = SiteWrites::new(shard.rows(), &party, now);
            let mut stored = changes.load(&incoming.item)?;
            stored.replica =
                merge_rules::reconcile_incoming(&stored.replica, &incoming, (party.end, now), 0)
                    .replica;
            let content = stored.replica.content();
            changes.store(stored, false)?;
            (changes.writes, content)
        },
        Job::Receive(..) | Job::Review(_) | Job::Show(_) | Job::IsLeaving(_) => (Vec::new(), None),
    };
    guard.commit(writes).await?;
    Ok((Verdict::Settled, content))
}
