//! The links of sites and their outboxes, wherever the shards are owned.

use std::collections::BTreeMap;

use umbel_core::{
    certificate::{Certificate, Status},
    cluster::Release,
    ids::DeviceId,
    list_sync::ListId,
    site_sync::{Backlog, Conflict, Content, End, Item, Link, Replica, content},
};

use super::FleetRouter;
use crate::{
    fleet::site_sync::{HOME, subject},
    model::Refused,
    remote::{
        Answer, Verb,
        site_sync::{
            Ask, Collected, ConflictPage, Incoming, Job, Party, Task, Ticket, Told, Verdict,
        },
    },
};

/// How often a link is read again because somebody else changed it.
const ATTEMPTS: usize = 16;

/// The links of this cluster. Cheap to clone.
#[derive(Clone)]
pub struct SiteStore(FleetRouter);

impl FleetRouter {
    /// There are none before every member of the cluster can read their rows.
    pub fn sites(&self) -> Result<SiteStore, Refused> {
        if self.0.nodes.oldest_release() < Release::V0_2 {
            return Err(Refused::Unavailable);
        }
        Ok(SiteStore(self.clone()))
    }
}

impl SiteStore {
    /// Entries of a shard's outbox that are counted for people: more than a list has.
    pub const COUNTED_MAX: u32 = 25_000;

    /// Whether this node looks after the links: the owner of the first shard does.
    pub fn is_driver(&self) -> bool {
        let home = self.0.local().numbered(HOME);
        home.is_some_and(|home| home.term().is_ok())
    }

    /// The link of a site, or all; and a number that changes when this cluster is restored from a backup.
    pub async fn links(
        &self,
        site: Option<&str>,
    ) -> Result<(BTreeMap<String, Link>, u64), Refused> {
        let Told::Links(links, restores) = self.ask(Ask::Links(site.map(str::to_owned))).await?
        else {
            return Err(unfitting());
        };
        Ok((links, restores))
    }

    /// The link of a site.
    pub async fn link(&self, site: &str) -> Result<Option<Link>, Refused> {
        Ok(self.links(Some(site)).await?.0.remove(site))
    }

    /// Makes, changes or removes a link. `change` is called again if somebody else was faster.
    pub async fn change<T>(
        &self,
        site: &str,
        mut change: impl FnMut(&mut Option<Link>) -> T,
    ) -> Result<T, Refused> {
        for _ in 0..ATTEMPTS {
            let before = self.link(site).await?;
            let mut after = before.clone();
            let outcome = change(&mut after);
            let is_same = before == after;
            let swap = Ask::Swap(site.to_owned(), Box::new((before, after)));
            if is_same || self.ask(swap).await? == Told::Done(true) {
                return Ok(outcome);
            }
        }
        Err(Refused::Overloaded)
    }

    /// What waits for a site, or for each, counted up to `most` in each shard.
    pub async fn backlogs(
        &self,
        site: Option<&str>,
        most: u32,
    ) -> Result<BTreeMap<String, Backlog>, Refused> {
        let ask = |shards| verb(Ask::Backlog(shards, site.map(str::to_owned), most));
        let mut all = BTreeMap::<_, Backlog>::new();
        for answer in self.0.0.scatter(ask).await? {
            let Told::Backlog(some) = told(answer)? else {
                return Err(unfitting());
            };
            for (site, backlog) in some {
                *all.entry(site).or_default() += backlog;
            }
        }
        Ok(all)
    }

    /// The same of one site.
    pub async fn backlog(&self, site: &str, most: u32) -> Result<Backlog, Refused> {
        let mut all = self.backlogs(Some(site), most).await?;
        Ok(all.remove(site).unwrap_or_default())
    }

    /// Has every shard fill, show or forget; whether all are done. Those that are not go on: ask again.
    pub async fn walk(&self, party: &Party, task: &Task) -> Result<bool, Refused> {
        let all = self.each(party, task).await?;
        Ok(all.iter().all(|told| *told == Told::Done(true)))
    }

    /// What is next for the other end, about so many bytes.
    pub async fn collect(&self, party: &Party, bytes: u32) -> Result<Collected, Refused> {
        let mut all = Collected::default();
        for told in self.each(party, &Task::Collect(bytes)).await? {
            let Told::Collected(some) = told else {
                return Err(unfitting());
            };
            all.add(some, bytes as usize);
        }
        Ok(all)
    }

    /// Notes what became of changes and reviews.
    pub async fn settle(
        &self,
        party: &Party,
        receipts: Vec<(Ticket, Verdict)>,
    ) -> Result<(), Refused> {
        if receipts.is_empty() {
            return Ok(());
        }
        self.each(party, &Task::Settle(receipts)).await.map(drop)
    }

    /// Queues whatever of a device the other end may lack; whether it is the site's.
    pub async fn review(&self, party: &Party, device: &DeviceId) -> Result<bool, Refused> {
        let review = Ask::Device(device.clone(), Job::Review(party.clone()));
        Ok(self.ask(review).await? == Told::Done(true))
    }

    /// In the cloud, of a device that is not the site's: whether it was, and the site has not acknowledged the move.
    pub async fn is_leaving(&self, party: &Party, device: &DeviceId) -> Result<bool, Refused> {
        let question = Ask::Device(device.clone(), Job::IsLeaving(party.clone()));
        Ok(self.ask(question).await? == Told::Done(true))
    }

    /// Takes in an item that is no entry of a list. A certificate or a ban comes back as it is to be: the caller makes it so.
    pub async fn receive(
        &self,
        party: &Party,
        incoming: Incoming,
    ) -> Result<(Verdict, Option<Content>), Refused> {
        let device = incoming.item.device().cloned();
        let job = Job::Receive(party.clone(), Box::new(incoming));
        let ask = match device {
            Some(device) => Ask::Device(device, job),
            None => Ask::Loose(party.site.clone(), job),
        };
        let Told::Received(verdict, content) = self.ask(ask).await? else {
            return Err(unfitting());
        };
        Ok((verdict, content))
    }

    /// Takes in entries of a list; those without a replica are reviewed.
    pub async fn receive_entries(
        &self,
        list: &ListId,
        entries: BTreeMap<String, Option<Replica>>,
    ) -> Result<(), Refused> {
        let lists = self.0.lists().ok_or(Refused::Unavailable)?;
        lists.sync(list, entries).await
    }

    /// Enters a conflict into the log; into that of the other end, too, if it was found here.
    pub async fn log(
        &self,
        party: &Party,
        conflict: Conflict,
        was_found_here: bool,
    ) -> Result<(), Refused> {
        self.ask(Ask::Log(party.clone(), conflict, was_found_here))
            .await
            .map(drop)
    }

    /// Conflicts of a site after a position, the latest first.
    pub async fn conflicts(
        &self,
        site: &str,
        device: Option<DeviceId>,
        after: Option<String>,
        limit: usize,
    ) -> Result<ConflictPage, Refused> {
        // The log is read alike at both ends, also when the link is gone.
        let (site, end) = (site.to_owned(), End::Cloud);
        let task = Task::Conflicts(after, device, u32::try_from(limit).unwrap_or(u32::MAX));
        let mut page = ConflictPage::default();
        for told in self.each(&Party { site, end }, &task).await? {
            let Told::Conflicts(some) = told else {
                return Err(unfitting());
            };
            page.add(some, limit);
        }
        Ok(page)
    }

    /// Something of a device that lies outside its shard is so now. Nothing is written unless its site is linked.
    pub async fn observe(
        &self,
        device: &DeviceId,
        item: Item,
        content: Content,
    ) -> Result<(), Refused> {
        self.ask(Ask::Device(device.clone(), Job::Observe(item, content)))
            .await
            .map(drop)
    }

    /// A site is to know what a certificate is worth that is no device's: it may be one of its devices' all the same.
    pub async fn observe_loose(
        &self,
        site: &str,
        certificate: &Certificate,
    ) -> Result<(), Refused> {
        let item = Item::Certificate(None, certificate.id);
        let job = Job::Observe(item, content::of_certificate(certificate));
        self.ask(Ask::Loose(site.to_owned(), job)).await.map(drop)
    }

    /// A certificate was changed. `is_followed`: the shard of its device follows sites.
    pub(super) async fn certificate_changed(
        &self,
        certificate: &Certificate,
        is_followed: bool,
    ) -> Result<(), Refused> {
        if let Some(device) = &certificate.device {
            if is_followed {
                let item = Item::Certificate(Some(device.clone()), certificate.id);
                self.observe(device, item, content::of_certificate(certificate))
                    .await?;
            }
        } else if certificate.status.is_refused()
            || (certificate.status == Status::Active && certificate.revision > 1)
        {
            for (site, link) in self.links(None).await?.0 {
                if link.end() == End::Cloud && link.is_joined() {
                    self.observe_loose(&site, certificate).await?;
                }
            }
        }
        Ok(())
    }

    async fn ask(&self, ask: Ask) -> Result<Told, Refused> {
        let shard = subject(self.0.local(), &ask).ok_or(Refused::Unavailable)?;
        told(Box::pin(self.0.0.route(&shard, verb(ask))).await?)
    }

    async fn each(&self, party: &Party, task: &Task) -> Result<Vec<Told>, Refused> {
        let ask = |shards| verb(Ask::Each(shards, party.clone(), task.clone()));
        let answers = self.0.0.scatter(ask).await?;
        answers.into_iter().map(told).collect()
    }
}

fn verb(ask: Ask) -> Verb {
    Verb::Sites(Box::new(ask))
}

fn told(answer: Answer) -> Result<Told, Refused> {
    if let Answer::Sites(told) = answer {
        Ok(*told)
    } else {
        Err(unfitting())
    }
}

/// The answer itself is not logged: it may hold biometric data.
fn unfitting() -> Refused {
    tracing::error!("internal error: unexpected site sync reply from a shard owner");
    Refused::Unknown
}
