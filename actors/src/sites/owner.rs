//! The owners' answers about sites. The links lie in the first shard, whose owner looks after them.

use std::sync::Arc;

use futures_util::future::try_join_all;
use umbel_core::{
    ids::ShardId,
    site_sync::{Item, Link},
};
use umbel_storage::table::{Table, Write};

use super::LocalFleet;
use crate::{
    device::sync,
    model::Refused,
    remote::site_sync::{Ask, Job, Party, Task, Told, Verdict},
    shard::Shard,
    site_sync::{
        reads,
        rows::{self, Changes, LINK},
        tasks, terms,
    },
};

/// The shard of the links.
pub(crate) const HOME: ShardId = ShardId(0);

impl LocalFleet {
    /// Where the rows of an item of a site lie.
    fn shard_of_item(&self, site: &str, item: &Item) -> &Arc<Shard> {
        self.shard_of_key(item.device().map_or(site, |device| device.as_str()))
    }
}

/// The shard whose owner has to answer; none for what several answer.
pub(crate) fn subject(fleet: &LocalFleet, ask: &Ask) -> Option<Arc<Shard>> {
    Some(Arc::clone(match ask {
        Ask::Links(_) | Ask::Swap(..) => return fleet.numbered(HOME),
        Ask::Backlog(..) | Ask::Each(..) => return None,
        Ask::Device(device, _) => fleet.shard_of_key(device.as_str()),
        Ask::Log(party, conflict, _) => fleet.shard_of_item(&party.site, &conflict.item),
        Ask::Loose(site, _) => fleet.shard_of_key(site),
    }))
}

pub(super) async fn serve(fleet: &LocalFleet, ask: Ask) -> Result<Box<Told>, Refused> {
    let shard = subject(fleet, &ask).ok_or(Refused::NotOwner);
    let told = match ask {
        Ask::Links(site) => links(&*shard?, site),
        Ask::Swap(site, links) => swap(&*shard?, &site, *links).await.map(Told::Done),
        Ask::Backlog(shards, site, most) => {
            let count = move |all: &[Arc<Shard>]| reads::backlog(all, site.as_deref(), most.into());
            fleet.read_all(&shards, count).await.map(Told::Backlog)
        },
        Ask::Each(shards, party, task) => Box::pin(each(fleet, &shards, party, task)).await,
        Ask::Device(device, job) => sync::ask(&shard?, &device, job).await,
        Ask::Log(party, conflict, was_found_here) => {
            let shard = shard?;
            let mut changes = Changes::new(shard.rows(), &party, conflict.at);
            changes.log(&conflict, was_found_here)?;
            let logged = tasks::commit(&shard, shard.term()?, changes.writes).await;
            logged.map(|()| Told::Done(true))
        },
        Ask::Loose(site, job) => loose(&*shard?, &site, job).await,
    };
    told.map(Box::new)
}

fn links(shard: &Shard, site: Option<String>) -> Result<Told, Refused> {
    let (stored, term) = (shard.rows(), shard.term()?);
    let links = match site {
        Some(site) => {
            let link = rows::get(stored, Table::Replica, &format!("{LINK}{site}"))?;
            link.map(|link| (site, link)).into_iter().collect()
        },
        None => rows::by_site(stored, LINK)?,
    };
    let told = Told::Links(links, stored.skipped_versions()?);
    shard.still(term).map(|()| told)
}

async fn swap(
    shard: &Shard,
    site: &str,
    (before, after): (Option<Link>, Option<Link>),
) -> Result<bool, Refused> {
    let _turn = shard.sites.loose.lock().await;
    let (key, term) = (format!("{LINK}{site}"), shard.term()?);
    let stored = rows::get(shard.rows(), Table::Replica, &key)?;
    if stored == after || stored != before {
        // It is so already if this was asked before, and the answer was lost.
        return shard.still(term).map(|()| stored == after);
    }
    let write = match after {
        Some(link) => rows::put(Table::Replica, key, &link)?,
        None => Write::delete(Table::Replica, key),
    };
    tasks::commit(shard, term, vec![write]).await.map(|()| true)
}

async fn each(
    fleet: &LocalFleet,
    shards: &[ShardId],
    party: Party,
    task: Task,
) -> Result<Told, Refused> {
    match task {
        Task::Collect(bytes) => {
            let collect = move |all: &[Arc<Shard>]| reads::collect(all, &party, bytes as usize);
            fleet.read_all(shards, collect).await.map(Told::Collected)
        },
        Task::Conflicts(after, device, limit) => {
            let find = move |all: &[Arc<Shard>]| {
                let whose = (party.site.as_str(), device.as_ref());
                reads::conflicts(all, whose, after.as_deref(), limit as usize)
            };
            fleet.read_all(shards, find).await.map(Told::Conflicts)
        },
        Task::Settle(receipts) => {
            let all = fleet.owned(shards)?.into_iter();
            try_join_all(all.map(|shard| tasks::settle(shard, &party, &receipts))).await?;
            Ok(Told::Done(true))
        },
        Task::Fill(_) | Task::Show(_) | Task::Forget => {
            let all = fleet.owned(shards)?.into_iter();
            let done =
                try_join_all(all.map(|shard| tasks::walk(shard, party.clone(), task.clone())))
                    .await?;
            Ok(Told::Done(!done.contains(&false)))
        },
    }
}

/// Works on a certificate that is no device's.
async fn loose(shard: &Shard, site: &str, job: Job) -> Result<Told, Refused> {
    let _turn = shard.sites.loose.lock().await;
    let (term, now) = (shard.term()?, shard.common.clock.shared());
    let Some(party) = shard.sites.party(Some(site)) else {
        return Ok(Told::Received(Verdict::Later, None));
    };
    let (writes, content) = match job {
        Job::Observe(item, content) => (
            sync::observe_elsewhere(shard, &party, &item, &content)?,
            None,
        ),
        Job::Receive(_, incoming) if incoming.item.is_written_at(party.end.other()) => {
            let mut changes = Changes::new(shard.rows(), &party, now);
            let mut stored = changes.load(&incoming.item)?;
            stored.replica =
                terms::reconciled(&stored.replica, &incoming, (party.end, now), 0).replica;
            let content = stored.replica.content();
            changes.store(stored, false)?;
            (changes.writes, content)
        },
        Job::Receive(..) | Job::Review(_) | Job::Show(_) | Job::IsLeaving(_) => (Vec::new(), None),
    };
    tasks::commit(shard, term, writes).await?;
    Ok(Told::Received(Verdict::Settled, content))
}
