//! Executions of rollouts and commands, wherever their devices live.

use std::{collections::BTreeMap, sync::Arc};

use umbel_core::{
    cluster::Release,
    execution::{Counts, Rejection, Reply, Request, SiteReport},
    ids::{ClientId, ShardId},
    message::Message,
    rollout::{Observed, Rollout},
};

use super::{FleetRouter, odd, route::Patience};
use crate::{
    executions::lists,
    model::Refused,
    remote::{
        Answer, Verb,
        executions::{Ask, ExecutionPage, Listing, Of, SiteListing, Told},
    },
};

/// The executions of the whole cluster. Cheap to clone.
#[derive(Clone)]
pub struct Executions(pub(super) FleetRouter);

/// How far a rollout is.
#[derive(Clone, Debug, Default)]
pub struct RolloutProgress {
    /// In all.
    pub observed: Observed,
    /// In each shard.
    pub shards: Vec<(ShardId, Counts)>,
}

impl FleetRouter {
    /// There are none before every member of the cluster knows them.
    pub fn executions(&self) -> Result<Executions, Refused> {
        if self.0.nodes.oldest_release() < Release::V0_2 {
            return Err(Refused::Unavailable);
        }
        Ok(Executions(self.clone()))
    }
}

impl Executions {
    /// Works on a request about one device. It is on its way, in order, at the first poll, and waits out a change of owners:
    /// few devices say twice that they are done.
    pub async fn request(
        &self,
        device: &ClientId,
        request: Request,
    ) -> Result<Result<Reply, Rejection>, Refused> {
        let id = self.0.0.call().id;
        let ask = Ask::Device(device.clone(), [id.gateway.0, id.boot, id.number], request);
        let Told::Reply(reply) = self.ask_owner(device, ask).await? else {
            return Err(Refused::Unknown);
        };
        Ok(reply)
    }

    /// How far each of these rollouts is, in their order. Counts are of all shards, or there are none.
    pub async fn progress(&self, rollouts: &[&Rollout]) -> Result<Vec<RolloutProgress>, Refused> {
        let ids: Vec<_> = rollouts.iter().map(|rollout| rollout.id()).collect();
        let mut parts: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        for told in self
            .ask_all(|shards| Ask::Progress(shards, ids.clone()))
            .await?
        {
            let Told::Progress(some) = told else {
                return Err(Refused::Unknown);
            };
            for (rollout, shard, progress) in some {
                parts.entry(rollout).or_default().push((shard, progress));
            }
        }
        let sums = rollouts.iter().map(|rollout| {
            let mut sum = RolloutProgress::default();
            sum.observed.is_settled = true;
            for (shard, progress) in parts.remove(&rollout.id()).unwrap_or_default() {
                sum.observed.counts += progress.counts;
                sum.observed.is_settled &= progress.settled >= rollout.revision;
                sum.shards.push((shard, progress.counts));
            }
            sum
        });
        Ok(sums.collect())
    }

    /// A page of executions.
    pub async fn list(&self, listing: Listing) -> Result<ExecutionPage, Refused> {
        let ask = |shards| Ask::List(shards, listing.clone());
        let told = match &listing.of {
            Of::Rollout(_) | Of::Commands => self.ask_all(ask).await?,
            Of::RolloutsOf(device) | Of::CommandsOf(device) => {
                let shard = self.0.local().shard(device).id;
                vec![self.ask_owner(device, ask(vec![shard])).await?]
            },
        };
        let pages = told.into_iter().map(|told| match told {
            Told::Page(page) => Ok(page),
            Told::Reply(_) | Told::Released | Told::Progress(_) | Told::Devices(_) => {
                Err(Refused::Unknown)
            },
        });
        Ok(lists::merge(
            pages.collect::<Result<_, _>>()?,
            listing.limit,
        ))
    }

    /// A page of the devices that have open commands for a site. Fails until every node runs release 0.3.
    pub async fn devices_of_site(&self, listing: SiteListing) -> Result<Vec<ClientId>, Refused> {
        self.check_forwarding()?;
        let mut devices = Vec::new();
        for told in self
            .ask_all(|shards| Ask::DevicesOfSite(shards, listing.clone()))
            .await?
        {
            let Told::Devices(some) = told else {
                return Err(Refused::Unknown);
            };
            devices.extend(some);
        }
        devices.sort();
        devices.truncate(listing.limit);
        Ok(devices)
    }

    /// Stores the status that a site reports for a command. Fails until every node runs release 0.3.
    pub async fn report_of_site(
        &self,
        device: &ClientId,
        site: &str,
        report: SiteReport,
    ) -> Result<(), Refused> {
        self.check_forwarding()?;
        let request = Request::ReportOfSite(site.to_owned(), Box::new(report));
        self.request(device, request).await.map(drop)
    }

    fn check_forwarding(&self) -> Result<(), Refused> {
        let is_known = self.0.0.nodes.oldest_release() >= Release::V0_3;
        is_known.then_some(()).ok_or(Refused::Unavailable)
    }

    /// Whether this node drives rollouts: the owner of the first shard does. Two that both think so do no harm.
    pub fn is_driver(&self) -> bool {
        let first = self.0.local().shards.first();
        first.is_some_and(|shard| shard.term().is_ok())
    }

    /// For the driver: releases devices of a rollout until each of these shards has released so many.
    pub async fn release(&self, rollout: u64, quotas: &[(ShardId, u64)]) -> Result<(), Refused> {
        let ask = |shards: Vec<ShardId>| {
            let theirs = quotas.iter().filter(|(shard, _)| shards.contains(shard));
            Ask::Release(rollout, theirs.copied().collect())
        };
        self.ask_all(ask).await.map(drop)
    }

    /// The same without absent devices, so a shard may stay below its quota. Owners of release 0.2 cannot leave them out.
    pub async fn release_present(
        &self,
        rollout: u64,
        quotas: &[(ShardId, u64)],
    ) -> Result<(), Refused> {
        if self.0.0.nodes.oldest_release() < Release::V0_3 {
            return self.release(rollout, quotas).await;
        }
        let ask = |shards: Vec<ShardId>| {
            let theirs = quotas.iter().filter(|(shard, _)| shards.contains(shard));
            Ask::ReleasePresent(rollout, theirs.copied().collect())
        };
        self.ask_all(ask).await.map(drop)
    }

    /// For the driver: publishes an event.
    pub async fn publish(&self, event: Message) {
        self.0.local().common.outbox.publish(Arc::new(event)).await;
    }

    async fn ask_owner(&self, device: &ClientId, ask: Ask) -> Result<Told, Refused> {
        let (inner, verb) = (&self.0.0, Verb::Executions(Box::new(ask)));
        let shard = inner.fleet.shard(device);
        told(inner.route_within(shard, verb, Patience::Long).await?)
    }

    async fn ask_all(&self, ask: impl Fn(Vec<ShardId>) -> Ask) -> Result<Vec<Told>, Refused> {
        let verb = |shards| Verb::Executions(Box::new(ask(shards)));
        self.0
            .0
            .scatter(verb)
            .await?
            .into_iter()
            .map(told)
            .collect()
    }
}

fn told(answer: Answer) -> Result<Told, Refused> {
    if let Answer::Executions(told) = answer {
        Ok(*told)
    } else {
        Err(odd(&"executions", &answer))
    }
}
