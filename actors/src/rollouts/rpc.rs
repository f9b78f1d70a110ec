//! What nodes ask each other about executions of rollouts and commands.

use serde::{Deserialize, Serialize};
use umbel_core::{
    catalog::Name,
    execution::{Execution, Progress, Rejection, Reply, Request, RequestId, Status},
    ids::{ClientId, ShardId},
    query::Query,
};

/// A question.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// About one device.
    Device(ClientId, RequestId, Request),
    /// Release devices of this rollout, until each of these shards has released so many. Twice is once.
    Release(u64, Vec<(ShardId, u64)>),
    /// How far these shards are with these rollouts.
    Progress(Vec<ShardId>, Vec<u64>),
    /// A page from these shards.
    List(Vec<ShardId>, Listing),
    /// Like [`Ask::Release`], without absent devices. Since release 0.3.
    ReleasePresent(u64, Vec<(ShardId, u64)>),
    /// The first devices of each of these shards that have open commands for a site. Since release 0.3.
    DevicesOfSite(Vec<ShardId>, SiteListing),
}

/// Its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Told {
    /// To [`Ask::Device`].
    Reply(Result<Reply, Rejection>),
    /// To [`Ask::Release`].
    Released,
    /// To [`Ask::Progress`].
    Progress(Vec<ShardProgress>),
    /// To [`Ask::List`].
    Page(ExecutionPage),
    /// To [`Ask::DevicesOfSite`].
    Devices(Vec<ClientId>),
}

/// How far a rollout is in a shard.
pub type ShardProgress = (u64, ShardId, Progress);

/// Whose executions are listed, and in which order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(
    clippy::enum_variant_names,
    reason = "the rollouts or commands of a device"
)]
pub enum Of {
    /// Those of a rollout, by device.
    Rollout(u64),
    /// Those of all rollouts on a device, the oldest rollout first.
    RolloutsOf(ClientId),
    /// Commands to single devices, by device and id.
    Commands,
    /// Those to this device, by id.
    CommandsOf(ClientId),
}

/// Which executions to list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// Whose.
    pub of: Of,
    /// With one of these; any if there are none.
    pub statuses: Vec<Status>,
    /// Only commands of this name.
    pub command: Option<Name>,
    /// Only on these devices.
    pub among: Option<Query>,
    /// [`ExecutionPage::next`] of the page before.
    pub after: Option<String>,
    /// At most so many.
    pub limit: usize,
}

/// Selects devices whose commands an edge site sends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteListing {
    /// The site's name.
    pub site: String,
    /// Only devices with a command or cancellation that the site has not confirmed.
    pub is_only_unconfirmed: bool,
    /// The last device of the previous page.
    pub after: Option<ClientId>,
    /// The page size.
    pub limit: usize,
}

/// A page of executions. With a filter it may be short, or empty, and still have a next one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutionPage {
    /// Them.
    pub executions: Vec<Execution>,
    /// Where the next page begins, if there may be more.
    pub next: Option<String>,
}

impl Ask {
    /// The device whose owner has to answer; none for what several answer.
    pub(crate) const fn device(&self) -> Option<&ClientId> {
        match self {
            Self::Device(device, ..) => Some(device),
            Self::Release(..)
            | Self::ReleasePresent(..)
            | Self::Progress(..)
            | Self::List(..)
            | Self::DevicesOfSite(..) => None,
        }
    }

    pub(crate) const fn is_change(&self) -> bool {
        matches!(self, Self::Device(_, _, request) if request.is_change())
    }
}
