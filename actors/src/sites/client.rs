//! The links of sites and their outboxes, wherever the shards are owned.

use std::collections::BTreeMap;

use umbel_core::{
    certificates::{Certificate, Status},
    ids::DeviceId,
    lists::ListId,
    sites::{Backlog, Conflict, Content, End, Item, Link, Replica, content},
};

use super::{
    owner::HOME,
    rpc::{
        Collected, ConflictPage, CountBacklog, GetLinks, Incoming, Job, LogConflict, Party,
        RunDeviceJob, RunShardTask, RunSiteJob, SiteResponse, SwapLink, Task, Ticket, Verdict,
    },
};
use crate::{
    model::Refused,
    router::FleetRouter,
    rpc::{Variant, extract},
};

/// How often a link is read again because somebody else changed it.
const ATTEMPTS: usize = 16;

/// The links of this cluster. Cheap to clone.
#[derive(Clone)]
pub struct SiteStore(FleetRouter);

impl FleetRouter {
    /// There are none before every member of the cluster can read their rows.
    pub fn sites(&self) -> Result<SiteStore, Refused> {
        self.0.require::<GetLinks>()?;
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
        let request = GetLinks {
            site: site.map(str::to_owned),
        };
        self.0.0.call(request).await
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
            let swap = SwapLink {
                site: site.to_owned(),
                links: Box::new((before, after)),
            };
            if is_same || self.0.0.call(swap).await? {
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
        let request = |shards| CountBacklog {
            shards,
            site: site.map(str::to_owned),
            limit: most,
        };
        let mut all = BTreeMap::<_, Backlog>::new();
        for some in self.0.0.scatter(request).await? {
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
        Ok(!all.contains(&false))
    }

    /// What is next for the other end, about so many bytes.
    pub async fn collect(&self, party: &Party, bytes: u32) -> Result<Collected, Refused> {
        let mut all = Collected::default();
        for some in self.each(party, &Task::Collect(bytes)).await? {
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
        self.each::<bool>(party, &Task::Settle(receipts))
            .await
            .map(drop)
    }

    /// Queues whatever of a device the other end may lack; whether it is the site's.
    pub async fn review(&self, party: &Party, device: &DeviceId) -> Result<bool, Refused> {
        let review = RunDeviceJob {
            device: device.clone(),
            job: Job::Review(party.clone()),
        };
        extract(self.0.0.call(review).await?)
    }

    /// In the cloud, of a device that is not the site's: whether it was, and the site has not acknowledged the move.
    pub async fn is_leaving(&self, party: &Party, device: &DeviceId) -> Result<bool, Refused> {
        let question = RunDeviceJob {
            device: device.clone(),
            job: Job::IsLeaving(party.clone()),
        };
        extract(self.0.0.call(question).await?)
    }

    /// Takes in an item that is no entry of a list. A certificate or a ban comes back as it is to be: the caller makes it so.
    pub async fn receive(
        &self,
        party: &Party,
        incoming: Incoming,
    ) -> Result<(Verdict, Option<Content>), Refused> {
        let device = incoming.item.device().cloned();
        let job = Job::Receive(party.clone(), Box::new(incoming));
        if let Some(device) = device {
            return extract(self.0.0.call(RunDeviceJob { device, job }).await?);
        }
        let site = party.site.clone();
        self.0.0.call(RunSiteJob { site, job }).await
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
        let request = LogConflict {
            party: party.clone(),
            conflict,
            was_found_here,
        };
        self.0.0.call(request).await.map(drop)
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
        for some in self.each(&Party { site, end }, &task).await? {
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
        let request = RunDeviceJob {
            device: device.clone(),
            job: Job::Observe(item, content),
        };
        self.0.0.call(request).await.map(drop)
    }

    /// A site is to know what a certificate is worth that is no device's: it may be one of its devices' all the same.
    pub async fn observe_loose(
        &self,
        site: &str,
        certificate: &Certificate,
    ) -> Result<(), Refused> {
        let item = Item::Certificate(None, certificate.id);
        let job = Job::Observe(item, content::of_certificate(certificate));
        let request = RunSiteJob {
            site: site.to_owned(),
            job,
        };
        self.0.0.call(request).await.map(drop)
    }

    /// A certificate was changed. `is_followed`: the shard of its device follows sites.
    pub(crate) async fn certificate_changed(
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

    async fn each<T: Variant<SiteResponse>>(
        &self,
        party: &Party,
        task: &Task,
    ) -> Result<Vec<T>, Refused> {
        let request = |shards| RunShardTask {
            shards,
            party: party.clone(),
            task: task.clone(),
        };
        let responses = self.0.0.scatter(request).await?;
        responses.into_iter().map(extract).collect()
    }
}
