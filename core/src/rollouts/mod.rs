//! Rollouts: one action for many devices, in stages separated by gates.
//!
//! Users write a [`Definition`] to the catalog. The [`Status`] is stored in the same resource and
//! changes only through an [`RolloutOperation`] from a user or the driver, so the meta group
//! serializes all changes. [`next_step()`] derives the driver's next action from the counts and the
//! time. [`crate::rollouts::execution`] handles the individual devices.

mod action_spec;
mod batch;
mod canaries;
pub(crate) mod command_spec;
pub mod commands;
mod confirmation;
mod definition;
mod eligibility;
pub mod execution;
mod execution_record;
mod execution_status;
pub(crate) mod fields;
mod files;
mod forward;
mod goal;
mod hold;
mod interruption;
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
mod sender;
mod serve;
mod site;
mod site_jobs;
pub(crate) mod spec;
mod status;
#[cfg(test)]
mod tests;
mod tracker;
mod version_reports;
mod withdraw;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use crate::{
    ids::Name,
    query::Query,
    resource::{Catalog, EventType, Kind},
    shared_map::SharedMap,
    time::Timestamp,
};

pub use canaries::{Canaries, Reach};
pub use definition::{
    AbortRule, Action, Definition, Failure, Gate, OfflineLimit, Retries, Size, Stage, Targets,
};
pub use files::{Availability, JobFiles, PinnedArtifact};
pub use hold::Hold;
pub use outcome::Outcome;
pub use plan::{Observed, Step, distribute_releases, is_soak_interrupted, next_step};
pub use rate::{Growth, Rate, ReleaseLimiter};
pub use schedule::{DAYS, Schedule, Window};
pub use site_jobs::localize_mirror;
pub use status::{Cancel, RolloutControl, RolloutOperation, State, Status, Transition};

/// Time for which executions are kept after their rollout ends, as in AWS. The counts are kept as
/// long as the rollout.
pub const RETENTION: Duration = Duration::from_hours(90 * 24);

/// A parsed rollout.
#[derive(Clone, Debug)]
pub struct Rollout {
    /// Also the job ID.
    pub name: Name,
    /// The revision of the catalog resource.
    pub revision: u64,
    pub definition: Definition,
    pub status: Status,
    /// The target query, with groups and sites expanded.
    pub selector: Option<Query>,
    /// The rollout is older than a [`Hold`].
    pub is_held: bool,
    pub files: JobFiles,
    /// Set while devices could not carry out the job. The text follows "waiting for".
    pub blocker: Option<String>,
}

/// The revision stands for the definition and the status. The other fields also depend on other resources.
impl PartialEq for Rollout {
    fn eq(&self, other: &Self) -> bool {
        (self.id(), self.revision) == (other.id(), other.revision)
            && self.selector == other.selector
            && self.is_held == other.is_held
            && self.files == other.files
            && self.blocker == other.blocker
    }
}

impl Rollout {
    /// Returns an ID that distinguishes this rollout from earlier ones with the same name.
    pub const fn id(&self) -> u64 {
        self.status.id
    }

    /// Returns whether devices can currently join and leave.
    pub fn is_continuous(&self) -> bool {
        self.definition.targets.is_continuous && self.status.state.is_live()
    }

    /// The gate of the stage that comes next.
    pub fn next_gate(&self) -> Option<&Gate> {
        let next_stage = self.definition.stages.get(self.status.stage);
        next_stage.map(|stage| &stage.gate)
    }

    /// Returns whether the retention of the executions has ended.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.status.is_expired(now)
    }
}

/// All rollouts, as of one revision of the catalog.
#[derive(Clone, Debug, Default)]
pub struct Rollouts {
    revision: u64,
    /// The catalog that they were read from.
    catalog: Catalog,
    by_id: SharedMap<u64, Arc<Rollout>>,
    ids_by_name: SharedMap<Name, u64>,
    hold_setting: Option<Hold>,
    publishes_jobs: bool,
    publishes_executions: bool,
}

impl Rollouts {
    /// Returns the rollouts of a catalog that has at least `revision`. Parses only those that
    /// changed, and unfinished ones whose groups or sites changed.
    #[must_use]
    pub fn updated(&self, catalog: &Catalog, revision: u64) -> Self {
        let mut next = Self {
            revision: revision.max(self.revision),
            catalog: catalog.clone(),
            hold_setting: Hold::of(catalog),
            publishes_jobs: catalog.publishes(EventType::Job),
            publishes_executions: catalog.publishes(EventType::JobExecution),
            ..self.clone()
        };

        let has_changed = |kind| !catalog.changed_since(&self.catalog, kind).is_empty();
        let mut changed_names = catalog.changed_since(&self.catalog, Kind::Rollout);
        if has_changed(Kind::Group) || has_changed(Kind::Site) {
            let retargeted = self.iter().filter(|rollout| {
                !rollout.status.state.has_ended()
                    && rollout.selector != rollout.definition.targets.selector(catalog)
            });
            changed_names.extend(retargeted.map(|rollout| rollout.name.clone()));
        }

        for artifact in catalog.changed_since(&self.catalog, Kind::Artifact) {
            let affected = self.iter().filter(|rollout| rollout.files.uses(&artifact));
            changed_names.extend(affected.map(|rollout| rollout.name.clone()));
        }
        if next.hold_setting != self.hold_setting {
            changed_names.extend(self.iter().map(|rollout| rollout.name.clone()));
        }

        for name in &changed_names {
            let rollout = catalog.rollout(name);
            if let Some(old_id) = next
                .ids_by_name
                .set(name, rollout.as_ref().map(Rollout::id))
            {
                next.by_id.set(&old_id, None);
            }
            if let Some(rollout) = rollout {
                next.revision = next.revision.max(rollout.revision);
                next.by_id.set(&rollout.id(), Some(Arc::new(rollout)));
            }
        }

        next
    }

    /// Updates each [`Rollout::blocker`]. [`Self::updated`] considers only the catalog.
    #[must_use]
    pub fn with_availability(&self, availability: &Availability) -> Self {
        let mut next = self.clone();
        for current in self.iter() {
            let blocker = current.files.blocker(availability);
            let lacks_url_key = current.files.has_urls && availability.lacks_url_key;
            if blocker != current.blocker || lacks_url_key != current.files.lacks_url_key {
                let mut rollout = Rollout::clone(current);
                rollout.blocker = blocker;
                rollout.files.lacks_url_key = lacks_url_key;
                next.by_id.set(&current.id(), Some(Arc::new(rollout)));
            }
        }
        next
    }

    /// Adds the reason why an open execution is withheld from its device. The reason is shown and not stored.
    pub fn explain_wait(&self, execution: &mut execution::Execution) {
        let rollout = execution.key.rollout().and_then(|id| self.get(id));
        if let Some(wait) = execution.wait {
            execution.reason = Some(wait.reason().to_owned());
        } else if execution.status.is_open()
            && let Some(blocker) = rollout.and_then(|rollout| rollout.blocker.as_ref())
        {
            execution.set_code("FILE_UNAVAILABLE");
            execution.reason = Some(format!("waiting for {blocker}"));
        } else if let Some(hold_setting) = self.hold_setting {
            hold_setting.explain_wait(execution);
        }
    }

    /// Returns the revision up to which all catalog changes are included.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    pub const fn hold(&self) -> Option<Hold> {
        self.hold_setting
    }

    /// Whether AWS's events of jobs are published.
    pub const fn publishes_jobs(&self) -> bool {
        self.publishes_jobs
    }

    /// Returns whether AWS job execution events are published.
    pub const fn publishes_executions(&self) -> bool {
        self.publishes_executions
    }

    /// The IDs of the rollouts that were added, changed or removed since `previous`.
    pub fn changed_since(&self, previous: &Self) -> BTreeSet<u64> {
        self.by_id.changed_since(&previous.by_id)
    }

    pub fn get(&self, id: u64) -> Option<&Arc<Rollout>> {
        self.by_id.get(&id)
    }

    pub fn named(&self, name: &Name) -> Option<&Arc<Rollout>> {
        self.get(*self.ids_by_name.get(name)?)
    }

    /// Iterates from the oldest to the newest.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Rollout>> {
        self.by_id.iter().map(|(_, rollout)| rollout)
    }
}
