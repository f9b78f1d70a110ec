//! What a shard does for all devices of a site, and what it does with receipts.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use tokio::{task::spawn_blocking, time::timeout};
use umbel_core::{
    ids::{DeviceId, Term},
    query::{Field, Value},
    sites::{End, Item},
};
use umbel_storage::table::{Table, Write};

use super::{
    rows::{self, Changes, MARK, Unsent},
    rpc::{Job, Party, Task, Ticket, Verdict},
    state::Mark,
};
use crate::{device::sync, lists, model::Refused, shard::Shard};

/// How long a question waits for a walk. It goes on after that, and whoever wants its end asks again.
const WAIT: Duration = Duration::from_secs(1);
/// Small rows in one commit.
const WRITES_MAX: usize = 2_000;
/// Devices that are asked at once.
const AT_ONCE: usize = 64;

/// Whether a shard is done with a task for all devices of a site. If not, it is at work, or begins.
pub(crate) async fn walk(shard: Arc<Shard>, party: Party, task: Task) -> Result<bool, Refused> {
    let term = shard.term()?;
    let Ok(turn) = Arc::clone(&shard.sites.walk).try_lock_owned() else {
        return Ok(false);
    };
    let walking = tokio::spawn(async move {
        let _turn = turn;
        let walk = Walk { shard, party, term };
        match task {
            Task::Fill(generation) => walk.fill(generation).await,
            Task::Show(is_silent) => walk.show(is_silent).await,
            Task::Forget => walk.forget().await,
            Task::Collect(_) | Task::Settle(_) | Task::Conflicts(..) => Ok(()),
        }
    });
    match timeout(WAIT, walking).await {
        Ok(done) => done.unwrap_or(Err(Refused::Stopping)).map(|()| true),
        Err(_still_at_work) => Ok(false),
    }
}

/// Each step may be repeated, and the mark says that it is done only when it is.
struct Walk {
    shard: Arc<Shard>,
    party: Party,
    term: Term,
}

impl Walk {
    async fn fill(&self, generation: u64) -> Result<(), Refused> {
        let mark = self.mark().unwrap_or(Mark {
            end: self.party.end,
            filled: 0,
            is_silent: false,
            is_shown: true,
        });
        if mark.filled == generation {
            return Ok(());
        }
        // From here on every change is queued by itself.
        self.adopt(Some(mark));
        self.store(mark).await?;
        let (shard, party, devices) = (Arc::clone(&self.shard), self.party.clone(), self.devices());
        let everything = spawn_blocking(move || everything(&shard, &party, devices)).await;
        commit(
            &self.shard,
            self.term,
            everything.unwrap_or(Err(Refused::Stopping))?,
        )
        .await?;
        let filled = generation;
        self.store(Mark { filled, ..mark }).await
    }

    async fn show(&self, is_silent: bool) -> Result<(), Refused> {
        let is_due = |mark: &Mark| mark.is_silent != is_silent || !mark.is_shown;
        let Some(mut mark) = self.mark().filter(is_due) else {
            return Ok(());
        };
        (mark.is_silent, mark.is_shown) = (is_silent, false);
        // Also if nobody learns what became of the commit, the next walk must not take this one for done.
        self.adopt(Some(mark));
        self.store(mark).await?;
        self.show_all().await?;
        mark.is_shown = true;
        self.store(mark).await
    }

    async fn forget(&self) -> Result<(), Refused> {
        let site = &self.party.site;
        let key = format!("{MARK}{site}");
        if self
            .shard
            .rows()
            .get(Table::Replica, key.as_bytes())?
            .is_none()
            && self.mark().is_none()
        {
            return Ok(());
        }
        self.adopt(None);
        // The shard's own devices, too: one that was being changed may still write a replica.
        self.show_all().await?;
        let writes = vec![
            Write::delete_prefix(Table::Replica, rows::replicas(site, None)),
            Write::delete_prefix(Table::Outbox, rows::of_site(site)),
            Write::delete(Table::Replica, key),
        ];
        commit(&self.shard, self.term, writes).await
    }

    async fn show_all(&self) -> Result<(), Refused> {
        for some in Vec::from_iter(self.devices()).chunks(AT_ONCE) {
            let asked = some.iter().map(|device| async move {
                match sync::ask(&self.shard, device, Job::Show(self.party.clone())).await {
                    // One broken device does not hold up the others.
                    Ok(_) | Err(Refused::Quarantined) => Ok(()),
                    Err(why) => Err(why),
                }
            });
            try_join_all(asked).await?;
        }
        Ok(())
    }

    /// The devices that may be the site's: who is being changed may become one, and has not seen the mark.
    fn devices(&self) -> BTreeSet<DeviceId> {
        let slots = self.shard.slots_after(None, usize::MAX);
        let busy = slots.iter().filter(|slot| slot.gate.lock().in_flight > 0);
        let mut devices: BTreeSet<_> = busy.filter_map(|slot| slot.id().as_device()).collect();
        let index = self.shard.index.read();
        let is_site = |value: Value<'_>| value == Value::Text(&self.party.site);
        let found = match self.party.end {
            End::Site => index.all(),
            End::Cloud => index.all().with(&Field::Site, &is_site),
        };
        devices.extend(found.page(None, usize::MAX));
        devices
    }

    fn mark(&self) -> Option<Mark> {
        self.shard.sites.get(&self.party.site)
    }

    fn adopt(&self, mark: Option<Mark>) {
        let site = self.party.site.clone();
        self.shard.sites.change(|marks| {
            match mark {
                Some(mark) => marks.insert(site, mark),
                None => marks.remove(&site),
            };
        });
    }

    async fn store(&self, mark: Mark) -> Result<(), Refused> {
        let row = rows::put(Table::Replica, format!("{MARK}{}", self.party.site), &mark)?;
        commit(&self.shard, self.term, vec![row]).await?;
        self.adopt(Some(mark));
        Ok(())
    }
}

/// The entries of an outbox with which the other end gets all that a shard has of a site.
fn everything(
    shard: &Shard,
    party: &Party,
    devices: BTreeSet<DeviceId>,
) -> Result<Vec<Write>, Refused> {
    let (stored, now) = (shard.rows(), shard.common.clock.shared());
    let mut changes = Changes::new(stored, party, now);
    let entries = lists::replication::entries(stored, &party.site)?;
    let mut items = devices.into_iter().map(Item::Device).chain(entries);
    items.try_for_each(|item| changes.review(item))?;
    changes.resend(None)?;
    let mut writes = changes.writes;
    let log = rows::of_site(&party.site);
    rows::walk(stored, (Table::Conflict, &log), None, |position, _| {
        let unsent = Unsent::Conflict(String::from_utf8_lossy(position).into_owned());
        writes.push(unsent.queue(&party.site, now.millis())?);
        Ok(true)
    })?;
    Ok(writes)
}

/// Takes out of the outbox what the other end has. An item that changed since has another entry, which stays.
pub(crate) async fn settle(
    shard: Arc<Shard>,
    party: &Party,
    receipts: &[(Ticket, Verdict)],
) -> Result<(), Refused> {
    let (stored, term) = (shard.rows(), shard.term()?);
    let mut changes = Changes::new(stored, party, shard.common.clock.shared());
    let (prefix, mut unknown) = (rows::of_site(&party.site), BTreeSet::new());
    for (ticket, verdict) in receipts.iter().filter(|(one, _)| one.shard == shard.id) {
        let key = [prefix.as_bytes(), &ticket.key].concat();
        match verdict {
            Verdict::Settled => changes.writes.push(Write::delete(Table::Outbox, key)),
            Verdict::Later => {},
            Verdict::Unknown => {
                let entry = stored.get(Table::Outbox, &key)?;
                if let Some(Unsent::Item(item)) =
                    entry.map(|one| rows::decode(stored, &one)).transpose()?
                {
                    unknown.extend(item.device().cloned());
                }
            },
        }
    }
    unknown
        .iter()
        .try_for_each(|device| changes.resend(Some(device)))?;
    let writes = changes.writes;
    commit(&shard, term, writes).await
}

/// Commits small rows, in as many entries as it takes.
pub(crate) async fn commit(shard: &Shard, term: Term, writes: Vec<Write>) -> Result<(), Refused> {
    for some in writes.chunks(WRITES_MAX) {
        shard
            .common
            .ledger
            .propose(shard.id, term, some.to_vec())
            .await?;
    }
    Ok(())
}
