//! The lists that the devices of sites hold, wherever their owners are.

use std::collections::BTreeMap;

use umbel_core::{
    cluster::Release,
    list_sync::{Diff, ListId, Revision},
    site_sync::Replica,
    time::Timestamp,
};

use super::FleetRouter;
use crate::{
    model::Refused,
    remote::{
        Answer, Verb,
        list_sync::{Ask, Changed, Entry, Request, Summary, Told},
    },
};

const ISSUER_KEY: &str = "list-issuer";

/// The lists of all sites. Cheap to clone.
#[derive(Clone)]
pub struct Lists(FleetRouter);

impl FleetRouter {
    /// The lists of all sites, once every member of the cluster can read their rows.
    pub fn lists(&self) -> Option<Lists> {
        (self.0.nodes.oldest_release() >= Release::V0_2).then(|| Lists(self.clone()))
    }
}

impl Lists {
    /// Entries that [`Lists::read`] should be asked for at once: a megabyte at most.
    pub const READ_MAX: usize = 64;

    /// Makes all of these changes, or says which bound forbids it; `None` removes.
    pub async fn change(
        &self,
        list: &ListId,
        entries: BTreeMap<String, Option<Entry>>,
    ) -> Result<Result<Changed, String>, Refused> {
        let Told::Changed(changed) = self
            .ask(
                list,
                Request::Change {
                    entries,
                    again: false,
                },
            )
            .await?
        else {
            return Err(unfitting());
        };
        Ok(changed)
    }

    pub(super) async fn sync(
        &self,
        list: &ListId,
        theirs: BTreeMap<String, Option<Replica>>,
    ) -> Result<(), Refused> {
        let Told::Changed(changed) = self.ask(list, Request::Sync(theirs)).await? else {
            return Err(unfitting());
        };
        changed.map(drop).map_err(|why| {
            tracing::warn!(
                site = list.site,
                list = list.name,
                "list entries from the other side of the site link are delayed: {why}"
            );
            Refused::TooLarge
        })
    }

    /// Has all devices get an entry again; the version of the list then.
    pub async fn touch(&self, list: &ListId, id: String) -> Result<u64, Refused> {
        let Told::Changed(Ok(changed)) = self.ask(list, Request::Touch(id)).await? else {
            return Err(unfitting());
        };
        Ok(changed.version)
    }

    /// Identifies this cluster as the one that assigns versions.
    pub async fn issuer(&self) -> Result<String, Refused> {
        match self.0.kv()?.get(ISSUER_KEY).await? {
            Some(issuer) => Ok(issuer),
            None => self.replace_issuer(None).await,
        }
    }

    /// Invalidates all versions that this cluster gave out, so that each device gets a full sync.
    pub async fn renew_issuer(&self) -> Result<(), Refused> {
        let old = self.0.kv()?.get(ISSUER_KEY).await?;
        self.replace_issuer(old).await.map(drop)
    }

    async fn replace_issuer(&self, old: Option<String>) -> Result<String, Refused> {
        let now = self.0.local().common.clock.shared();
        let new = format!("{:x}-{:x}", now.millis(), self.0.0.call().id.boot);
        let store = self.0.kv()?;
        let stored = store.swap(ISSUER_KEY, old, new, super::KvStore::FOREVER);
        stored.await?.ok_or(Refused::Unavailable)
    }

    /// When an entry was last written; `None` if the list does not have it.
    pub async fn changed_at(&self, list: &ListId, id: &str) -> Result<Option<Timestamp>, Refused> {
        const PAGE: usize = 256;
        // A page begins after an ID, and a prefix sorts before the whole ID.
        let mut after = id.to_owned();
        after.pop();
        loop {
            let (mut page, _) = self.page(list, after, PAGE).await?;
            if let Some((found, revision)) = page.iter().find(|(other, _)| other.as_str() >= id) {
                return Ok((found == id).then_some(revision.at));
            }
            let Some((end, _)) = page.pop() else {
                return Ok(None);
            };
            after = end;
        }
    }

    /// What a device lacks that has a version, and what it has then; `None` has it begin anew.
    pub async fn diff(
        &self,
        list: &ListId,
        since: Option<u64>,
        model: Option<String>,
    ) -> Result<(Diff, Summary), Refused> {
        let Told::Diff(diff, summary) = self.ask(list, Request::Diff { since, model }).await?
        else {
            return Err(unfitting());
        };
        Ok((diff, summary))
    }

    /// The bodies of those of these entries that are there.
    pub async fn read(&self, list: &ListId, ids: Vec<String>) -> Result<Vec<String>, Refused> {
        if ids.is_empty() {
            return Ok(ids);
        }
        let Told::Read(bodies) = self.ask(list, Request::Read(ids)).await? else {
            return Err(unfitting());
        };
        Ok(bodies)
    }

    /// Entries after an id, which is empty for the first page.
    pub async fn page(
        &self,
        list: &ListId,
        after: String,
        limit: usize,
    ) -> Result<(Vec<(String, Revision)>, Summary), Refused> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let Told::Page(page, summary) = self.ask(list, Request::Page { after, limit }).await?
        else {
            return Err(unfitting());
        };
        Ok((page, summary))
    }

    /// The lists that have an entry of this id.
    pub async fn holding(&self, id: &str) -> Result<Vec<ListId>, Refused> {
        let ask = |shards| Verb::Lists(Box::new(Ask::Holding(shards, id.to_owned())));
        let mut all = Vec::new();
        for answer in self.0.0.scatter(ask).await? {
            let Told::Holding(lists) = told(answer)? else {
                return Err(unfitting());
            };
            all.extend(lists);
        }
        Ok(all)
    }

    async fn ask(&self, list: &ListId, request: Request) -> Result<Told, Refused> {
        let Self(FleetRouter(inner)) = self;
        let verb = Verb::Lists(Box::new(Ask::Of(list.clone(), request)));
        told(Box::pin(inner.route(inner.fleet.shard_of_key(&list.site), verb)).await?)
    }
}

fn told(answer: Answer) -> Result<Told, Refused> {
    if let Answer::Lists(told) = answer {
        Ok(*told)
    } else {
        Err(unfitting())
    }
}

/// The answer itself is not logged: it may hold biometric data.
fn unfitting() -> Refused {
    tracing::error!("internal error: unexpected list reply from a shard owner");
    Refused::Unknown
}
