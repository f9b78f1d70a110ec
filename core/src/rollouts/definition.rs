//! What people say of a rollout. `catalog/rollout` reads it from a spec.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::{
    Rate, Schedule,
    execution_status::{Counts, Status},
};
use crate::{
    device::Version,
    ids::{ClientId, Name},
    json::Members,
    message::Command,
    query::Query,
    resource::Catalog,
    topic::ShadowKind,
};

/// The document of the job that has a device renew its certificate.
const RENEW_CERTIFICATE: &str = r#"{"operation":"renew-certificate"}"#;

/// Who gets what, and how carefully.
#[derive(Clone, Debug)]
pub struct Definition {
    /// Who.
    pub targets: Targets,
    /// What.
    pub action: Action,
    /// At least one; the last reaches all targets.
    pub stages: Vec<Stage>,
    /// How fast devices are released; `None` for as fast as the cluster can.
    pub rate: Option<Rate>,
    /// Any of these aborts it.
    pub abort: Vec<AbortRule>,
    /// How long a device may take once it has begun.
    pub timeout: Option<Duration>,
    /// How long a device may take to begin.
    pub expires: Option<Duration>,
    /// How often a device is asked again.
    pub retries: Retries,
    /// When devices are released.
    pub schedule: Schedule,
    /// It waits for somebody to start it.
    pub is_draft: bool,
}

/// The devices of a rollout: all that any member names.
#[derive(Clone, Debug, Default)]
pub struct Targets {
    /// Those of a query, and of groups.
    pub query: Option<Query>,
    /// These.
    pub devices: BTreeSet<ClientId>,
    /// Devices that come to match later are reached, too.
    pub is_continuous: bool,
}

impl Targets {
    /// The query with those of its groups in it. One that grew too large reaches nobody rather than the wrong ones.
    pub fn selector(&self, catalog: &Catalog) -> Option<Query> {
        catalog.asked(self.query.as_ref()?).ok()
    }
}

/// What is done to each device.
#[derive(Clone, Debug)]
pub enum Action {
    /// It runs this version of a configuration in place of the active one.
    Configuration(Name, Version),
    /// It gets a job of AWS `IoT` Jobs.
    Job {
        /// A JSON object without blanks and null members.
        document: Arc<str>,
        /// Jobs with one have topics of their own.
        namespace: Option<Name>,
    },
    /// It gets a command.
    Command(Command),
    /// This is merged into `desired` of a shadow, and it reports the same.
    Shadow(ShadowKind, Members),
    /// It gets a job that succeeds only with a new certificate.
    RenewCertificate,
    /// This is merged into its record.
    Edit(Members),
}

impl Action {
    /// Its member in a spec.
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Configuration(..) => "configuration",
            Self::Job { .. } => "job",
            Self::Command(_) => "command",
            Self::Shadow(..) => "shadow",
            Self::RenewCertificate => "renew_certificate",
            Self::Edit(_) => "edit",
        }
    }

    /// The job document, if devices get it as a job.
    pub fn document(&self) -> Option<&str> {
        match self {
            Self::Job { document, .. } => Some(document),
            Self::RenewCertificate => Some(RENEW_CERTIFICATE),
            Self::Configuration(..) | Self::Command(_) | Self::Shadow(..) | Self::Edit(_) => None,
        }
    }

    /// Whether it changes what the cluster keeps, and so can be undone.
    pub const fn is_reversible(&self) -> bool {
        matches!(
            self,
            Self::Configuration(..) | Self::Shadow(..) | Self::Edit(_)
        )
    }
}

/// One step of a rollout.
#[derive(Clone, Debug, Default)]
pub struct Stage {
    /// How many devices are reached at its end, those of earlier stages included.
    pub size: Size,
    /// What has to hold before it begins.
    pub gate: Gate,
}

/// A part of the targets.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Size {
    /// So many.
    Devices(u64),
    /// So many in a hundred, rounded up.
    Percent(f64),
    /// All.
    #[default]
    All,
}

/// What has to hold before a stage begins. Shares are percent of the devices released so far.
#[derive(Clone, Debug)]
pub struct Gate {
    /// So many have succeeded.
    pub min_succeeded: f64,
    /// No more have failed.
    pub max_failed: f64,
    /// The two have held for so long.
    pub wait: Option<Duration>,
    /// This time has come.
    pub not_before: Option<crate::time::Timestamp>,
    /// Not too many devices are offline.
    pub offline: Option<OfflineLimit>,
    /// None of these rules has an open alert.
    pub alerts: Vec<Name>,
    /// This address answers a POST with 2xx.
    pub webhook: Option<String>,
    /// A person advances the rollout.
    pub approval: bool,
}

impl Default for Gate {
    /// Every device so far has succeeded.
    fn default() -> Self {
        Self {
            min_succeeded: 100.0,
            max_failed: 0.0,
            wait: None,
            not_before: None,
            offline: None,
            alerts: Vec::new(),
            webhook: None,
            approval: false,
        }
    }
}

/// How many of some devices may be offline.
#[derive(Clone, Debug)]
pub struct OfflineLimit {
    /// Of which: a region, say.
    pub query: Query,
    /// Percent.
    pub max: f64,
}

/// When a rollout gives up by itself.
#[derive(Clone, Copy, Debug)]
pub struct AbortRule {
    /// What counts.
    pub failure: Failure,
    /// From this percentage of the finished executions.
    pub threshold: f64,
    /// Once so many have finished.
    pub min_finished: u64,
}

/// A kind of failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// This status.
    Only(Status),
    /// Any.
    Any,
}

impl Failure {
    /// How many executions ended so.
    pub fn of(self, counts: &Counts) -> u64 {
        match self {
            Self::Only(status) => counts.get(status),
            Self::Any => counts.failures(),
        }
    }
}

/// How often an execution is queued again. One that the device rejected never is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retries {
    /// After it failed.
    pub failed: u8,
    /// After it timed out.
    pub timed_out: u8,
    /// Both together.
    pub total: u8,
}
