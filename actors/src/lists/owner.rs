//! The owner's part of enrolment sync. The lists of a site lie in the shard of its name. No actor holds them: they change one
//! at a time in each shard.

mod rows;
pub(crate) mod sync;

use std::{collections::BTreeMap, sync::Arc};

use tokio::task::spawn_blocking;
use umbel_core::{
    ids::Term,
    list_sync::{Content, ListId},
};
use umbel_storage::{ledger::Refusal, table::Write};

use super::LocalFleet;
use crate::{
    bookkeeping::manifests::Cached,
    metrics::LISTS_FULL,
    model::Refused,
    remote::list_sync::{Ask, Changed, Entry, Request, Told},
    shard::Shard,
};

type Entries = BTreeMap<String, Option<Entry>>;

/// The shard whose owner has to answer; none for what several answer.
pub(super) fn subject(fleet: &LocalFleet, ask: &Ask) -> Option<Arc<Shard>> {
    match ask {
        Ask::Of(list, _) => Some(Arc::clone(fleet.shard_of_key(&list.site))),
        Ask::Holding(..) => None,
    }
}

/// Answers for the shards of this node.
pub(super) async fn serve(fleet: &LocalFleet, ask: Ask) -> Result<Box<Told>, Refused> {
    let told = match ask {
        Ask::Of(list, request) => {
            Box::pin(of_list(fleet.shard_of_key(&list.site), list, request)).await
        },
        Ask::Holding(shards, id) => {
            fleet
                .read_all(&shards, move |shards: &[Arc<Shard>]| holding(shards, &id))
                .await
        },
    };
    told.map(Box::new)
}

fn holding(shards: &[Arc<Shard>], id: &str) -> Result<Told, Refused> {
    let mut found = Vec::new();
    for shard in shards {
        for list in rows::lists(shard.rows())? {
            found.extend(rows::body(shard.rows(), &list, id)?.map(|_| list));
        }
    }
    Ok(Told::Holding(found))
}

async fn of_list(shard: &Arc<Shard>, list: ListId, request: Request) -> Result<Told, Refused> {
    let mut manifests = shard.lists.lock().await;
    let term = shard.term()?;
    let cached = if let Some(cached) = manifests.take(&list, term) {
        cached
    } else {
        if manifests.is_in_doubt {
            // That change may still be on its way, and no version may be given twice.
            shard
                .common
                .ledger
                .propose(shard.id, term, vec![rows::barrier()])
                .await?;
            manifests.is_in_doubt = false;
        }
        let (shard, list) = (Arc::clone(shard), list.clone());
        let load = move || {
            let mut cached = Cached::default();
            cached.adopt(rows::load(shard.rows(), &list)?);
            Ok(cached)
        };
        spawn_blocking(load)
            .await
            .unwrap_or(Err(Refused::Stopping))?
    };
    let mut turn = Turn {
        shard,
        term,
        list,
        cached,
    };
    // It stays set if the asker goes away during the commit.
    let was_in_doubt = std::mem::replace(&mut manifests.is_in_doubt, true);
    let told = turn.answer(request).await;
    if told != Err(Refusal::Unknown.into()) {
        manifests.is_in_doubt = was_in_doubt;
        manifests.put(turn.list, turn.cached);
    }
    told
}

/// One request to a list whose manifest is at hand.
struct Turn<'a> {
    shard: &'a Shard,
    term: Term,
    list: ListId,
    cached: Cached,
}

impl Turn<'_> {
    async fn answer(&mut self, request: Request) -> Result<Told, Refused> {
        let manifest = self.cached.manifest();
        let told = match request {
            Request::Change { entries, again } => return self.change(&entries, again).await,
            Request::Sync(theirs) => return self.sync(theirs).await,
            Request::Touch(id) => {
                let same = manifest.get(&id).cloned();
                return self
                    .commit(
                        [(id, same)].into(),
                        (&Entries::new(), Vec::new()),
                        Changed::default(),
                    )
                    .await;
            },
            Request::Diff { since, model } => Told::Diff(
                manifest.diff(since, model.as_deref()),
                self.cached.summary(model),
            ),
            Request::Read(ids) => {
                let bodies = ids.iter().filter_map(|id| self.body(id).transpose());
                Told::Read(bodies.collect::<Result<_, _>>()?)
            },
            Request::Page { after, limit } => {
                let entries = manifest
                    .after(&after)
                    .filter(|(_, one)| one.content.is_some());
                let page = entries
                    .take(limit as usize)
                    .map(|(id, one)| (id.clone(), one.clone()));
                Told::Page(page.collect(), self.cached.summary(None))
            },
        };
        self.shard.still(self.term)?;
        Ok(told)
    }

    fn body(&self, id: &str) -> Result<Option<String>, Refused> {
        rows::body(self.shard.rows(), &self.list, id)
    }

    async fn change(&mut self, entries: &Entries, again: bool) -> Result<Told, Refused> {
        let (mut contents, mut changed) = (BTreeMap::new(), Changed::default());
        for (id, entry) in entries {
            let before = self.body(id)?;
            if before.as_ref() != entry.as_ref().map(|entry| &entry.body) {
                contents.insert(
                    id.clone(),
                    entry.as_ref().map(|entry| entry.content.clone()),
                );
            } else if !again {
                // Of a repeated request it is the first sending that may have made it so.
                continue;
            }
            match (before, entry) {
                (_, None) => changed.removed.push(id.clone()),
                (None, Some(_)) => changed.added.push(id.clone()),
                (Some(_), Some(_)) => changed.replaced.push(id.clone()),
            }
        }
        let tracked = self.tracked(entries)?;
        self.commit(contents, (entries, tracked), changed).await
    }

    /// `tracked` are the rows for the link of the site.
    async fn commit(
        &mut self,
        contents: BTreeMap<String, Option<Content>>,
        (entries, tracked): (&Entries, Vec<Write>),
        changed: Changed,
    ) -> Result<Told, Refused> {
        let (shard, manifest) = (self.shard, self.cached.manifest());
        let full = |why: String| {
            metrics::counter!(LISTS_FULL).increment(1);
            Ok(Told::Changed(Err(why)))
        };
        let edit = match manifest.edit(&contents, shard.common.clock.wall()) {
            Ok(edit) => edit,
            Err(why) => return full(why.to_string()),
        };
        let version = edit.head.version;
        if edit.revisions.is_empty() && tracked.is_empty() {
            shard.still(self.term)?;
        } else if edit.revisions.is_empty() {
            shard
                .common
                .ledger
                .propose(shard.id, self.term, tracked)
                .await?;
        } else if manifest.rows() == 0 && rows::lists(shard.rows())?.len() >= rows::LISTS_MAX {
            return full(format!(
                "the sites of a shard have at most {} lists together",
                rows::LISTS_MAX
            ));
        } else {
            let mut writes = rows::writes(&self.list, &edit, |id| {
                Some(&entries.get(id)?.as_ref()?.body)
            })?;
            writes.extend(tracked);
            shard
                .common
                .ledger
                .propose(shard.id, self.term, writes)
                .await?;
            self.cached.adopt(edit);
        }
        Ok(Told::Changed(Ok(Changed { version, ..changed })))
    }
}
