//! Deletions of a person's events that the cloud orders at its sites. Each stays pending until the site confirms it.

use umbel_actors::{KvStore, Refused};
use umbel_core::{event::Filter, site_sync::End};
use umbel_http::sites::LinkError;

use super::{
    Sites,
    dialer::Dialer,
    wire::{Call, Deletion, Reply},
};

/// The most deletions that wait for one site, and the most in one reply.
const PENDING_MAX: usize = 1_000;
const BATCH_MAX: usize = 50;
/// How often a change is tried when others change the same list.
const ATTEMPTS: usize = 8;

fn key(site: &str) -> String {
    format!("site-deletions/{site}")
}

fn parsed(stored: Option<&str>) -> Result<Vec<Deletion>, LinkError> {
    let list = stored.map_or_else(|| Ok(Vec::new()), serde_json::from_str);
    list.map_err(|_quotes_a_person| {
        LinkError::Conflict("the pending deletions of a site cannot be read".to_owned())
    })
}

impl Sites {
    /// In the cloud: orders a deletion at every site, unless it is a dry run. Returns the sites that have yet to confirm it.
    pub(super) async fn order_deletion(
        &self,
        filter: &Filter,
        is_dry_run: bool,
    ) -> Result<Vec<String>, LinkError> {
        let (links, _) = self.rows()?.links(None).await?;
        let mut pending = Vec::new();
        for (site, link) in links {
            if link.end() != End::Cloud || !link.is_joined() {
                continue;
            }
            let list = self.edit_deletions(&site, |list| {
                if !is_dry_run {
                    // A new number, so that the confirmation of an earlier order does not count for this one.
                    let last = list.iter().map(|(number, _)| number + 1).max();
                    list.retain(|(_, other)| other != filter);
                    list.push((
                        last.unwrap_or_default().max(self.now().millis()),
                        filter.clone(),
                    ));
                }
            });
            let list = list.await?;
            if list.iter().any(|(_, one)| one.person == filter.person) {
                pending.push(site);
            }
        }
        Ok(pending)
    }

    /// In the cloud: removes the deletions that a site confirms, and returns the next ones.
    pub(super) async fn exchange_deletions(
        &self,
        site: &str,
        done: &[u64],
    ) -> Result<Reply, LinkError> {
        for (number, filter) in self.edit_deletions(site, |_| {}).await? {
            if done.contains(&number) {
                // The site may have sent more events before it got the order.
                self.desk
                    .router
                    .event_store()?
                    .delete(filter, false)
                    .await?;
            }
        }
        let edit = |list: &mut Vec<Deletion>| list.retain(|(number, _)| !done.contains(number));
        let mut next = self.edit_deletions(site, edit).await?;
        next.truncate(BATCH_MAX);
        Ok(Reply::Deletions(next))
    }

    /// In the cloud: a site that is unlinked confirms nothing any more.
    pub(super) async fn forget_deletions(&self, site: &str) -> Result<(), LinkError> {
        self.edit_deletions(site, Vec::clear).await.map(drop)
    }

    /// At the site: carries out and confirms the deletions that the cloud has ordered.
    pub(super) async fn carry_out_deletions(&self, dialer: &Dialer) -> Result<(), LinkError> {
        let mut done = Vec::new();
        for _ in 0..=PENDING_MAX / BATCH_MAX {
            // A cloud of release 0.2 rejects this call. After any other failure, the deletions stay pending there.
            let reply = dialer
                .call(&Call::Deletions(std::mem::take(&mut done)))
                .await;
            let Ok(Reply::Deletions(ordered)) = reply else {
                break;
            };
            for (number, filter) in ordered {
                // A filter without a person would delete all events.
                if filter.person.is_some() {
                    self.desk
                        .router
                        .event_store()?
                        .delete(filter, false)
                        .await?;
                }
                done.push(number);
            }
            if done.is_empty() {
                break;
            }
        }
        Ok(())
    }

    async fn edit_deletions(
        &self,
        site: &str,
        edit: impl Fn(&mut Vec<Deletion>),
    ) -> Result<Vec<Deletion>, LinkError> {
        let (store, key) = (self.desk.router.kv()?, key(site));
        let mut stored = store.get(&key).await?;
        for _ in 0..ATTEMPTS {
            let before = parsed(stored.as_deref())?;
            let mut list = before.clone();
            edit(&mut list);
            if list == before {
                return Ok(list);
            }
            if list.len() > PENDING_MAX {
                return Err(LinkError::Conflict(format!(
                    "the site `{site}` has not confirmed {PENDING_MAX} deletions: bring it online, upgrade it or unlink it"
                )));
            }
            let text =
                serde_json::to_string(&list).map_err(|why| LinkError::Conflict(why.to_string()))?;
            stored = store
                .swap(&key, stored, text.clone(), KvStore::FOREVER)
                .await?;
            if stored == Some(text) {
                return Ok(list);
            }
        }
        Err(Refused::Overloaded.into())
    }
}
