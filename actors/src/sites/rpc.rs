//! What nodes say to each other about the links of sites. Variants are only ever added at the end.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::{DeviceId, NodeId, ShardId},
    sites::{Backlog, Conflict, Content, End, Item, Link, Replica},
};

use super::{
    bulk,
    owner::{self, HOME},
    queries,
    rows::Changes,
};
use crate::{
    device::sync,
    fleet::LocalFleet,
    model::Refused,
    responses,
    rpc::{Rpc, Target, macros::requests},
    shard::Shard,
};

requests! {
    pub enum SiteRequest -> SiteResponse {
        GetLinks(GetLinks) since V0_2,
        SwapLink(SwapLink) since V0_2,
        Backlog(CountBacklog) since V0_2,
        ShardTask(RunShardTask) since V0_2,
        DeviceJob(RunDeviceJob) since V0_2,
        LogConflict(LogConflict) since V0_2,
        SiteJob(RunSiteJob) since V0_2,
    }
}

responses! {
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum SiteResponse {
        /// Links by site, and a number that changes when this cluster is restored.
        Links((BTreeMap<String, Link>, u64)),
        /// Whether it is so now. Of a review: whether the device is the site's.
        Done(bool),
        /// By site.
        Backlog(BTreeMap<String, Backlog>),
        /// What is next.
        Collected(Collected),
        /// Conflicts.
        Conflicts(ConflictPage),
        /// What became of an item; and what it is to be now, if it lies elsewhere.
        Received((Verdict, Option<Content>)),
    }
}

/// A linked site, and which end of its link this cluster is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Party {
    /// Its name.
    pub site: String,
    /// Which end.
    pub end: End,
}

/// Names an entry of a site's outbox. The next change of the same item has another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// Where it lies.
    pub shard: ShardId,
    /// Its key, after the name of the site.
    pub key: Vec<u8>,
}

/// Something for the other end. It travels between clusters, too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// An item as it is now.
    Item {
        /// Which.
        item: Item,
        /// It.
        replica: Replica,
        /// Of a shadow; else 0.
        version: u64,
    },
    /// An entry of the conflict log.
    Conflict(Conflict),
}

impl Change {
    /// What it is about.
    pub const fn item(&self) -> &Item {
        match self {
            Self::Item { item, .. } => item,
            Self::Conflict(conflict) => &conflict.item,
        }
    }

    /// No fewer bytes than it has on its way, with its ticket.
    pub fn weight(&self) -> usize {
        let names = 2 * crate::sites::rows::item_key(self.item()).len();
        names
            + match self {
                Self::Item { replica, .. } => replica.weight(),
                Self::Conflict(conflict) => conflict.weight(),
            }
    }
}

/// What became of a change at the other end. It travels between clusters, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// It is committed there, or never will be: it is not sent again.
    Settled,
    /// It could not be worked on.
    Later,
    /// Its device is not known there: everything of that is sent again.
    Unknown,
}

/// What each shard does for a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Follow its devices from now on, and queue all that there is, unless that was done for this generation.
    Fill(u64),
    /// Show its devices as those of a site that is silent, or not.
    Show(bool),
    /// Follow them no more, and remove all but the conflicts.
    Forget,
    /// What is next in the outbox, about so many bytes.
    Collect(u32),
    /// Take this out of the outbox, or queue more.
    Settle(Vec<(Ticket, Verdict)>),
    /// Conflicts after a position, of one device or all, so many at most.
    Conflicts(Option<String>, Option<DeviceId>, u32),
}

/// What is done for one item, or one device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Job {
    /// Take in what the other end has.
    Receive(Party, Box<Incoming>),
    /// Queue whatever of the device differs from its replicas, and show its presence.
    Review(Party),
    /// Only show its presence.
    Show(Party),
    /// An item that lies elsewhere is so now.
    Observe(Item, Content),
    /// In the cloud: say whether the device was the site's, and that has not acknowledged the move.
    IsLeaving(Party),
}

/// An item of the other end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incoming {
    /// Which.
    pub item: Item,
    /// It.
    pub replica: Replica,
    /// Of a shadow.
    pub version: u64,
    /// The members of records that give rights: a site adds and removes none in the cloud.
    pub guarded: BTreeSet<String>,
}

/// What is next in an outbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collected {
    /// Devices and entries that have to be looked at before anything else of their shards goes.
    pub reviews: Vec<(Ticket, Item)>,
    /// What can go, in order.
    pub changes: Vec<(Ticket, Change)>,
    /// Whether more waits.
    pub has_more: bool,
}

/// Conflicts, the latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictPage {
    /// By position.
    pub conflicts: BTreeMap<String, Conflict>,
    /// After which position the next page begins, if there may be one.
    pub next: Option<String>,
}

/// Of the first shard: the link of a site, or all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetLinks {
    pub site: Option<String>,
}

impl Rpc for GetLinks {
    type Reply = (BTreeMap<String, Link>, u64);

    fn target(&self) -> Target<'_> {
        Target::Shard(HOME)
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let shard = fleet.numbered(HOME).ok_or(Refused::NotOwner)?;
        owner::links(&shard, self.site)
    }
}

/// Of the first shard: if the link of a site is the first of these, make it the second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwapLink {
    pub site: String,
    pub links: Box<(Option<Link>, Option<Link>)>,
}

impl Rpc for SwapLink {
    type Reply = bool;

    fn target(&self) -> Target<'_> {
        Target::Shard(HOME)
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let shard = fleet.numbered(HOME).ok_or(Refused::NotOwner)?;
        Box::pin(owner::swap(&shard, &self.site, *self.links)).await
    }
}

/// What waits in some shards for a site, or for each; so many are counted in a shard at most.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountBacklog {
    pub shards: Vec<ShardId>,
    pub site: Option<String>,
    pub limit: u32,
}

impl Rpc for CountBacklog {
    type Reply = BTreeMap<String, Backlog>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let read = move |shards: &[Arc<Shard>]| {
            queries::backlog(shards, self.site.as_deref(), self.limit.into())
        };
        fleet.read_all(&self.shards, read).await
    }
}

/// Of each of some shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunShardTask {
    pub shards: Vec<ShardId>,
    pub party: Party,
    pub task: Task,
}

impl Rpc for RunShardTask {
    type Reply = SiteResponse;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        Box::pin(owner::each(fleet, &self.shards, self.party, self.task)).await
    }
}

/// Of the actor of a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunDeviceJob {
    pub device: DeviceId,
    pub job: Job,
}

impl Rpc for RunDeviceJob {
    type Reply = SiteResponse;

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let shard = fleet.shard_of_key(self.device.as_str());
        sync::ask(shard, &self.device, self.job).await
    }
}

/// Of the shard of an item: enter a conflict into the log; for the other end, too, if it was found here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogConflict {
    pub party: Party,
    pub conflict: Conflict,
    pub was_found_here: bool,
}

impl Rpc for LogConflict {
    type Reply = bool;

    fn target(&self) -> Target<'_> {
        let device = self.conflict.item.device();
        Target::key(device.map_or(self.party.site.as_str(), DeviceId::as_str))
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let shard = self.target().shard(fleet).ok_or(Refused::NotOwner)?;
        let mut changes = Changes::new(shard.rows(), &self.party, self.conflict.at);
        changes.log(&self.conflict, self.was_found_here)?;
        bulk::commit(shard, shard.term()?, changes.writes).await?;
        Ok(true)
    }
}

/// Of the shard of the site: work on an item that is no device's, and no entry of a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunSiteJob {
    pub site: String,
    pub job: Job,
}

impl Rpc for RunSiteJob {
    type Reply = (Verdict, Option<Content>);

    fn target(&self) -> Target<'_> {
        Target::key(self.site.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let shard = fleet.shard_of_key(&self.site);
        Box::pin(owner::loose(shard, &self.site, self.job)).await
    }
}
