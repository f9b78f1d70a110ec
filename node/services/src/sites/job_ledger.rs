//! At a site: remembers the reported jobs, so that an exchange skips those of sleeping devices.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;
use umbel_core::{
    ids::{ClientId, Name},
    time::Timestamp,
};

use super::{commands::DEVICES_MAX, wire::SiteRequest};

/// Only a full pass finds a job that the cloud ended without the site, as after a move of the device.
const FULL_PASS_INTERVAL: Duration = Duration::from_mins(2);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JobId {
    pub(super) mirror: Name,
    pub(super) device: ClientId,
}

/// Changes with each write of an execution. The version of a queued job stays 1.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Revision {
    pub(super) version: u64,
    pub(super) updated_at: Timestamp,
}

/// An empty ledger causes a full pass, so it may be lost at any time.
#[derive(Default)]
pub(super) struct JobLedger {
    /// The cloud's open jobs, with the revision of the site's open execution before the last report.
    pub(super) cloud_jobs: BTreeMap<JobId, Option<Revision>>,
    next_full_pass: Option<Instant>,
}

impl JobLedger {
    /// Returns the requests of this exchange, and forgets the jobs that they list again.
    pub(super) fn plan(
        &mut self,
        local_revisions: &BTreeMap<JobId, Revision>,
        now: Instant,
    ) -> Vec<SiteRequest> {
        let mut changed_devices = BTreeSet::new();
        self.cloud_jobs.retain(|job, revision| {
            let is_unchanged = revision.is_some() && revision.as_ref() == local_revisions.get(job);
            if !is_unchanged {
                changed_devices.insert(job.device.clone());
            }
            is_unchanged
        });

        let is_full_pass_due = self.next_full_pass.is_none_or(|at| at <= now);
        if is_full_pass_due || self.cloud_jobs.is_empty() {
            self.cloud_jobs.clear();
            self.next_full_pass = Some(now + FULL_PASS_INTERVAL);
            return vec![SiteRequest::Jobs(None)];
        }

        let devices: Vec<_> = changed_devices.into_iter().collect();
        let mut requests = vec![SiteRequest::UnconfirmedJobs(None)];
        requests.extend(
            devices
                .chunks(DEVICES_MAX)
                .map(|batch| SiteRequest::JobsOf(batch.to_vec())),
        );
        requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_jobs_are_listed_between_full_passes() {
        let jobs = ["asleep", "ended", "started"].map(|device| JobId {
            mirror: Name::parse("m").unwrap(),
            device: ClientId::parse(device).unwrap(),
        });
        let revision = |version| Revision {
            version,
            updated_at: Timestamp::default(),
        };
        let local = BTreeMap::from([
            (jobs[0].clone(), revision(1)),
            (jobs[2].clone(), revision(2)),
        ]);
        let second_plan = |delay: Duration| {
            let now = Instant::now();
            let mut ledger = JobLedger::default();
            ledger.plan(&local, now);
            ledger
                .cloud_jobs
                .extend(jobs.iter().map(|job| (job.clone(), Some(revision(1)))));
            ledger.plan(&local, now + delay)
        };

        let changed = vec![jobs[1].device.clone(), jobs[2].device.clone()];
        assert_eq!(
            second_plan(Duration::ZERO),
            [
                SiteRequest::UnconfirmedJobs(None),
                SiteRequest::JobsOf(changed)
            ]
        );
        assert_eq!(second_plan(FULL_PASS_INTERVAL), [SiteRequest::Jobs(None)]);
    }
}
