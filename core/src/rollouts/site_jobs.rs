//! Jobs with files, for devices that connect to an edge site.
//!
//! The cloud releases the devices. The site has a mirror of the rollout without targets, and adds
//! an execution for each [`SiteJob`]. Fetching, reports and cancellation work as for commands
//! ([`super::forward`]).

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    Rollout, State,
    batch::{Batch, ReadResult},
    eligibility::running_version,
    execution_record::{Execution, JobWait, Key},
    execution_status::Status,
    forward::{CANCEL, REPORT_GRACE, SITE},
    site::{SiteReport, truncate_text},
};
use crate::{
    artifacts::urls,
    device::DeviceRecord,
    ids::{ClientId, Name},
    json::JsonObject,
    message::Command,
    time::Timestamp,
};

/// The annotation of a mirror that has the creation time of the cloud's rollout, in Unix milliseconds.
const CLOUD_CREATED_AT: &str = "cloud_created_at";

/// The annotation of a mirror that replaces `downgrade: false`, which a site on release 0.4 would reject.
pub(super) const NO_DOWNGRADE: &str = "no_downgrade";

/// An open job of the cloud. Part of the site link's wire format since release 0.4.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteJob {
    /// The execution in the cloud.
    pub key: Key,
    /// The name of the rollout at the site.
    #[serde(rename = "mirror")]
    pub mirror_name: Name,
    /// Explains why the site must not start the job yet.
    #[serde(rename = "obstacle")]
    pub blocker: Option<String>,
    queued_at: Timestamp,
    #[serde(rename = "number")]
    attempt: u64,
    retries: (u8, u8),
    /// The status and the reason that the site reported last.
    #[serde(rename = "confirmed")]
    confirmed_status: Option<Status>,
    reason: Option<String>,
    is_canceled: bool,
    /// Time left for the device to start.
    #[serde(rename = "expires")]
    start_timeout: Option<Duration>,
    /// The version that the job may replace although it is not lower than the target.
    #[serde(rename = "before")]
    baseline: Option<String>,
}

impl SiteJob {
    /// Converts an execution that the site has fetched.
    pub fn new(execution: &Execution, rollout: &Rollout, now: Timestamp) -> Self {
        let deadline_extension = rollout.definition.timeout.unwrap_or_default() + REPORT_GRACE;
        let blocker = rollout
            .blocker
            .as_deref()
            .or_else(|| rollout.is_held.then_some(super::hold::WAIT_REASON));

        Self {
            key: execution.key.clone(),
            mirror_name: rollout.mirror_name(),
            blocker: blocker.map(|blocker| format!("waiting for {blocker}")),
            queued_at: execution.queued_at,
            attempt: execution.attempt,
            retries: execution.retries,
            confirmed_status: execution.is_confirmed().then_some(execution.status),
            reason: execution.reason.clone(),
            is_canceled: execution.details.contains_key(CANCEL),
            start_timeout: execution
                .deadline
                .map(|deadline| deadline.since(now).saturating_sub(deadline_extension)),
            baseline: execution.baseline.clone(),
        }
    }

    /// Identifies the attempt in [`Execution::result`] at the site. A restored cloud repeats attempt numbers.
    fn attempt_marker(&self) -> String {
        json!({"cloud_queued_at": self.queued_at.millis()}).to_string()
    }

    /// An open execution continues as the repeated attempt, because the device may be installing.
    fn is_same_attempt(&self, execution: &Execution) -> bool {
        execution.attempt == self.attempt
            && (execution.status.is_open()
                || self.confirmed_status.is_some()
                || execution.result == Some(self.attempt_marker()))
    }

    /// Whether the site starts the job, if it has no execution for it.
    pub fn may_start(&self) -> bool {
        self.blocker.is_none() && self.report_without_execution().is_open()
    }

    /// Reports the site's execution or its absence, unless the cloud knows this state.
    pub fn report(&self, execution: Option<&Execution>) -> Option<SiteReport> {
        let report = match execution {
            None => self.report_without_execution(),
            Some(execution) => {
                let reason = execution
                    .wait
                    .map(JobWait::reason)
                    .or(execution.reason.as_deref());
                let details =
                    (!execution.status.is_open()).then(|| json!(execution.details).to_string());
                SiteReport {
                    code: execution.shown_code(),
                    result: details.filter(|details| details.len() <= Command::BYTES_MAX),
                    ..self.report_status(execution.status, reason)
                }
            },
        };

        (self.confirmed_status != Some(report.status) || self.reason != report.reason)
            .then_some(report)
    }

    fn report_without_execution(&self) -> SiteReport {
        if self.confirmed_status == Some(Status::InProgress) {
            self.report_status(
                Status::Failed,
                Some("the site has lost the job, so its result is unknown"),
            )
        } else if self.is_canceled {
            self.report_status(Status::Canceled, None)
        } else if self.start_timeout == Some(Duration::ZERO) {
            self.report_status(
                Status::Expired,
                Some("the job or its file reached the site too late"),
            )
        } else {
            self.report_status(Status::Queued, self.blocker.as_deref())
        }
    }

    /// Rejects the job for a site that cannot run it. A skip would let the rollout succeed without this site.
    pub fn unsupported_report(&self, site: &str) -> SiteReport {
        let reason = format!(
            "the site `{site}` cannot receive firmware: upgrade all its nodes to release 0.4, or start the rollout at the site"
        );
        SiteReport {
            code: Some("SITE_TOO_OLD".to_owned()),
            ..self.report_status(Status::Rejected, Some(&reason))
        }
    }

    pub fn report_status(&self, status: Status, reason: Option<&str>) -> SiteReport {
        SiteReport {
            key: self.key.clone(),
            queued_at: self.queued_at,
            status,
            code: None,
            reason: reason.map(|reason| truncate_text(reason.to_owned())),
            result: None,
        }
    }
}

impl Rollout {
    /// Returns the name at a site. The ID and the time separate rollouts that reuse a name, also after a restore.
    pub fn mirror_name(&self) -> Name {
        let suffix = xxhash_rust::xxh3::xxh3_64_with_seed(
            &self.id().to_le_bytes(),
            self.status.created_at.millis(),
        );
        Name::parse(&format!(
            "cloud-{:.40}-{:08x}",
            self.name.as_str(),
            suffix >> 32
        ))
        .expect("the name is valid")
    }

    /// Whether sites keep their mirror even without open jobs. Devices finish the jobs that they started before an abort.
    /// The mirror must not keep the name of a deleted artifact from its next file.
    pub fn needs_mirror(&self, now: Timestamp) -> bool {
        self.status.state != State::Done
            && self.status.ended_at.is_none_or(|ended_at| {
                now.since(ended_at) < REPORT_GRACE && !self.files.lacks_artifact()
            })
    }

    /// Extracts the spec of the mirror from this rollout's stored spec. Gates can hold secrets, and targets name other sites' devices.
    pub fn mirror_spec(&self, stored_spec: &str) -> String {
        let stored_spec: Value = serde_json::from_str(stored_spec).unwrap_or_default();
        let mut annotations =
            json!({CLOUD_CREATED_AT: self.status.created_at.millis().to_string()});
        let mut action = match stored_spec.pointer("/action/job") {
            Some(job) => {
                json!({"job": {"document": self.definition.action.document(), "namespace": job.get("namespace")}})
            },
            None => json!(stored_spec.get("action")),
        };

        if let Some(firmware) = self.definition.action.firmware()
            && let Some(Value::Object(fields)) = action.get_mut("firmware")
        {
            // Release 0.4 has another default.
            fields.insert(
                "trust_status".to_owned(),
                firmware.confirm_within.is_none().into(),
            );
            fields.remove("downgrade");
            if let (false, Value::Object(entries)) = (firmware.allows_downgrade, &mut annotations) {
                entries.insert(NO_DOWNGRADE.to_owned(), "true".into());
            }
        }

        let spec = json!({
            "description": format!("Runs the jobs of the cloud's rollout {}", self.name),
            "targets": {"query": "NOT *", "continuous": true},
            "action": action,
            "timeout": stored_spec.get("timeout"),
            "annotations": annotations,
        });
        spec.to_string()
    }
}

pub(super) fn annotation<'a>(spec: &'a JsonObject, name: &str) -> Option<&'a str> {
    spec.get("annotations")?.as_object()?.get(name)?.as_str()
}

/// Reads the creation time of the cloud's rollout from the spec of its mirror.
pub(super) fn cloud_created_at(spec: &JsonObject) -> Option<Timestamp> {
    let millis = annotation(spec, CLOUD_CREATED_AT)?.parse().ok()?;
    Some(Timestamp::from_millis(millis))
}

/// Points the URLs of a mirror's spec to the site's HTTPS API. Without one, firmware jobs offer only the MQTT stream.
pub fn localize_mirror(spec: &str, origin: Option<&str>) -> Result<String, String> {
    let mut spec: Value = serde_json::from_str(spec).map_err(|error| error.to_string())?;
    if let Some(Value::Object(firmware)) = spec.pointer_mut("/action/firmware")
        && firmware
            .remove("download_origin")
            .is_some_and(|cloud_origin| cloud_origin.is_string())
    {
        match origin {
            Some(origin) => firmware.insert("download_origin".to_owned(), origin.into()),
            None => firmware.remove("url_lifetime"),
        };
    }

    if let Some(Value::Object(job)) = spec.pointer_mut("/action/job") {
        job.retain(|_, value| !value.is_null());
    }
    if let Some(Value::String(document)) = spec.pointer_mut("/action/job/document") {
        let origin = origin
            .ok_or("the job has a URL, but the site has no HTTPS API: configure `[api]` there")?;
        *document = urls::with_origin(document, origin);
    }
    Ok(spec.to_string())
}

impl Batch<'_> {
    /// In the cloud: addresses a queued job to the device's site, or takes it back if the device has left.
    pub(super) fn forward_job(&mut self, execution: &mut Execution, record: Option<&DeviceRecord>) {
        let site = record.and_then(DeviceRecord::remote_site);
        if execution.status == Status::Queued
            && !execution.is_fetched()
            && site != execution.site()
            && let Some(rollout) = self.rollout(&execution.key)
            && !rollout.files.is_empty()
        {
            execution.end_forwarding();
            execution.is_restored = site.is_some();
            execution
                .details
                .extend(site.map(|site| (SITE.to_owned(), site.to_owned())));
            self.set_status(execution, Status::Queued);
        }
    }

    /// In the cloud: returns the open jobs of a device that a site runs, oldest first.
    pub(super) fn fetch_jobs_for_site(
        &mut self,
        device: &ClientId,
        site: &str,
    ) -> ReadResult<Vec<Execution>> {
        let executions = self.tracker.open_executions(device);
        let mut jobs: Vec<_> = executions
            .filter(|job| !job.is_command() && job.site() == Some(site))
            .cloned()
            .collect();
        jobs.sort_by_key(|job| job.queued_at);

        let record = self.context.store.record(device)?;
        let version = record.as_deref().and_then(running_version);
        for job in &mut jobs {
            self.mark_fetched(job);
            // The cloud has accepted this version. The site may lack the older rollout that explains it.
            let may_replace = self
                .firmware(&job.key)
                .is_some_and(|firmware| firmware.allows_downgrade && !firmware.is_above(version));
            job.baseline = version.filter(|_| may_replace).map(str::to_owned);
        }
        Ok(jobs)
    }

    /// At a site: starts or cancels a job of the cloud, and returns its execution. Idempotent.
    pub(super) fn follow_cloud(&mut self, job: &SiteJob) -> ReadResult<Option<Execution>> {
        let device = &job.key.device;
        let mirror = self.context.rollouts.named(&job.mirror_name);
        let Some(mirror) = mirror.filter(|mirror| mirror.status.is_mirror) else {
            return Ok(None);
        };
        let mut stored = self.get(&Key::for_rollout(mirror.id(), device.clone()))?;

        if let Some(mut execution) = stored.take_if(|execution| job.is_same_attempt(execution)) {
            // The cloud has to repeat its decision if the device has started meanwhile.
            if job.is_canceled && execution.status == job.confirmed_status.unwrap_or(Status::Queued)
            {
                self.withdraw(&mut execution, Status::Canceled, None)?;
            }
            return Ok(Some(execution));
        }

        if !job.may_start() {
            return Ok(None);
        }
        if let Some(previous_attempt) = stored {
            self.remove(&previous_attempt);
        }

        let mut execution = Execution::for_rollout(mirror, device, self.context.now);
        execution.attempt = job.attempt;
        execution.retries = job.retries;
        execution.result = Some(job.attempt_marker());
        execution.baseline.clone_from(&job.baseline);
        self.insert(&execution);

        if self.check_release(&mut execution)? {
            if let Some(record) = self.context.store.record(device)? {
                self.set_baseline(&mut execution, &record);
            }
            execution.attempt = job.attempt.saturating_sub(1);
            self.queue_with_timeout(&mut execution, job.start_timeout);
            // Queueing has cleared the marker.
            execution.result = Some(job.attempt_marker());
            self.set_status(&mut execution, Status::Queued);
            self.advance(&mut execution)?;
        }
        Ok(Some(execution))
    }
}
