//! Rollouts: one action for many devices, in stages, with gates between them.
//!
//! People write a [`Definition`] into the catalog. The [`Status`] lies in the same resource and changes only by an [`Order`],
//! of a person or of the driver, so the meta group puts all of them in one order. [`next_step()`] tells the driver what follows
//! from the counts and the time. What happens to each device is in [`crate::rollouts::execution`].

mod action_spec;
mod batch;
mod canaries;
pub(crate) mod command_spec;
pub mod commands;
mod definition;
pub mod execution;
mod execution_record;
mod execution_status;
mod forward;
mod goal;
mod job_documents;
pub mod jobs;
mod obsolete;
mod outcome;
mod pacing_spec;
mod patch;
mod plan;
#[cfg(test)]
pub(crate) mod plan_tests;
mod profile;
mod rate;
mod reconcile;
mod request;
mod schedule;
mod serve;
mod site;
pub(crate) mod spec;
mod status;
#[cfg(test)]
mod tests;
mod tracker;
mod withdraw;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use crate::{
    ids::Name,
    query::Query,
    resource::{Catalog, EventType, Kind},
    shared_map::SharedMap,
    time::Timestamp,
};

pub use canaries::Canaries;
pub use definition::{
    AbortRule, Action, Definition, Failure, Gate, OfflineLimit, Retries, Size, Stage, Targets,
};
pub use outcome::Outcome;
pub use plan::{Observed, Step, next_step, spread};
pub use rate::{Growth, Rate, ReleaseLimiter};
pub use schedule::{DAYS, Schedule, Window};
pub use status::{Cancel, Order, State, Status, Steer, Transition};

/// How long executions are kept after their rollout ended (AWS: the same). Its counts stay as long as it does.
pub const RETENTION: Duration = Duration::from_hours(90 * 24);

/// A rollout as the catalog has it now.
#[derive(Clone, Debug)]
pub struct Rollout {
    /// Its name, and the id of its job.
    pub name: Name,
    /// Of its resource.
    pub revision: u64,
    /// What people said.
    pub definition: Definition,
    /// How far it is.
    pub status: Status,
    /// The query and the groups of its targets, as devices can be asked for them.
    pub selector: Option<Query>,
}

/// The revision stands for the definition and the status. The selector also depends on groups and sites.
impl PartialEq for Rollout {
    fn eq(&self, other: &Self) -> bool {
        (self.id(), self.revision) == (other.id(), other.revision)
            && self.selector == other.selector
    }
}

impl Rollout {
    /// Tells it from every other rollout that has or had its name.
    pub const fn id(&self) -> u64 {
        self.status.id
    }

    /// Whether devices join and leave it now.
    pub fn is_continuous(&self) -> bool {
        self.definition.targets.is_continuous && self.status.state.is_live()
    }

    /// The gate of the stage that comes next.
    pub fn next_gate(&self) -> Option<&Gate> {
        let next = self.definition.stages.get(self.status.stage);
        next.map(|stage| &stage.gate)
    }

    /// Whether its executions are not kept any more.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.status.is_expired(now)
    }
}

/// All rollouts, as of one revision of the catalog.
#[derive(Clone, Debug, Default)]
pub struct Rollouts {
    revision: u64,
    /// The catalog that they were read from.
    source: Catalog,
    by_id: SharedMap<u64, Arc<Rollout>>,
    ids: SharedMap<Name, u64>,
    publishes_jobs: bool,
    publishes_executions: bool,
}

impl Rollouts {
    /// Those of a catalog that has at least `revision`. One that has ended is read again only if it changed; the others depend
    /// on groups, too.
    #[must_use]
    pub fn next(&self, catalog: &Catalog, revision: u64) -> Self {
        let mut next = Self {
            revision: revision.max(self.revision),
            source: catalog.clone(),
            publishes_jobs: catalog.publishes(EventType::Job),
            publishes_executions: catalog.publishes(EventType::JobExecution),
            ..self.clone()
        };
        let has_changed = |kind| !catalog.changed_since(&self.source, kind).is_empty();
        let mut changed = catalog.changed_since(&self.source, Kind::Rollout);
        if has_changed(Kind::Group) || has_changed(Kind::Site) {
            let retargeted = self.iter().filter(|known| {
                !known.status.state.has_ended()
                    && known.selector != known.definition.targets.selector(catalog)
            });
            changed.extend(retargeted.map(|known| known.name.clone()));
        }
        for name in &changed {
            let rollout = catalog.rollout(name);
            if let Some(before) = next.ids.set(name, rollout.as_ref().map(Rollout::id)) {
                next.by_id.set(&before, None);
            }
            if let Some(rollout) = rollout {
                next.revision = next.revision.max(rollout.revision);
                next.by_id.set(&rollout.id(), Some(Arc::new(rollout)));
            }
        }
        next
    }

    /// No change of the catalog up to this one is missing.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether AWS's events of jobs are published.
    pub const fn publishes_jobs(&self) -> bool {
        self.publishes_jobs
    }

    /// Whether those of their executions are.
    pub const fn publishes_executions(&self) -> bool {
        self.publishes_executions
    }

    /// The IDs of the rollouts that were added, changed or removed since `earlier`.
    pub fn changed_since(&self, earlier: &Self) -> BTreeSet<u64> {
        self.by_id.changed_since(&earlier.by_id)
    }

    /// The one with this id.
    pub fn get(&self, id: u64) -> Option<&Arc<Rollout>> {
        self.by_id.get(&id)
    }

    /// The one with this name.
    pub fn named(&self, name: &Name) -> Option<&Arc<Rollout>> {
        self.get(*self.ids.get(name)?)
    }

    /// All of them, the oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Rollout>> {
        self.by_id.iter().map(|(_, rollout)| rollout)
    }
}
