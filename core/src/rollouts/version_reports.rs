//! The version that a device runs, and the corrections of finished jobs that follow from it.
//!
//! The `registration` shadow holds the version. Umbel also writes it there after a successful job,
//! and then names the artifact beside it.

use std::{sync::Arc, time::Duration};

use serde_json::json;

use super::{
    Rollout,
    batch::{Batch, ReadResult},
    definition::Firmware,
    eligibility::{ALREADY_INSTALLED, VERSION_CHANGED, running_version},
    execution_record::{Execution, Key},
    execution_status::Status,
    goal::Effect,
};
use crate::{
    device::{DeviceRecord, Presence, REGISTRATION},
    ids::ShadowName,
    query::version_order,
    shadow::{Node, Scalar, Shadow},
    time::Timestamp,
    topic::ShadowKind,
};

/// Ends the loop of a device whose bootloader reverts the image after each success.
const INSTALLATIONS_MAX: u64 = 3;
/// Reported fields of the `registration` shadow.
const VERSION_FIELD: &str = "firmware_version";
const COPY_FIELD: &str = "firmware_copy";

/// The origin of the version in the registry.
struct VersionSource {
    /// Unix time. Shadows store whole seconds.
    written_at_seconds: u64,
    /// The artifact of the last job from which Umbel copied a version.
    copied_from: Option<Arc<str>>,
    /// The device has reported no version since that copy.
    is_copy: bool,
}

impl VersionSource {
    fn read(shadow: &Shadow) -> Option<Self> {
        let reported = shadow.document()?.reported.as_ref()?.tree();
        let version = reported.get(VERSION_FIELD)?;
        let Node::Leaf(_, seconds) = version else {
            return None;
        };

        let copy_field = |name| match reported.get(COPY_FIELD) {
            Some(Node::Object(copy)) => copy.get(name),
            _ => None,
        };
        Some(Self {
            written_at_seconds: *seconds,
            // A later report of the device has another value or another timestamp.
            is_copy: copy_field("version") == Some(version),
            copied_from: match copy_field("artifact") {
                Some(Node::Leaf(Scalar::Text(name), _)) => Some(Arc::clone(name)),
                _ => None,
            },
        })
    }
}

pub(super) fn registration_shadow() -> ShadowKind {
    ShadowKind::Named(ShadowName::parse(REGISTRATION).expect("the name is valid"))
}

/// Copies the version of a successful job to the registry. The device's next report replaces it.
pub(super) fn copy_version(firmware: &Firmware, version: Option<&str>) -> Effect {
    let copy = json!({ "artifact": firmware.artifact, "version": version });
    let update = json!({ "state": { "reported": { VERSION_FIELD: version, COPY_FIELD: copy } } });
    Effect::Shadow(registration_shadow(), update.to_string().into())
}

impl Rollout {
    /// Whether version reports still correct finished executions.
    pub(super) fn follows_versions(&self) -> bool {
        self.status.state.is_live() && self.definition.action.main_firmware().is_some()
    }

    /// Whether a device that falls back gets the update again.
    pub fn repeats_updates(&self) -> bool {
        self.is_continuous() && self.follows_versions()
    }
}

impl Execution {
    /// Whether the device has fallen back, and waits for its next release.
    pub(super) fn awaits_repeat(&self) -> bool {
        self.status == Status::Waiting && self.fell_back_at.is_some()
    }

    /// Counts the attempts, without the retries since the last release.
    fn installations(&self) -> u64 {
        self.attempt
            .saturating_sub(u64::from(self.retries.0) + u64::from(self.retries.1))
    }
}

impl Batch<'_> {
    fn version_source(&self, key: &Key) -> ReadResult<Option<VersionSource>> {
        let store = self.context.store;
        Ok(VersionSource::read(
            &store.shadow(&key.device, &registration_shadow())?,
        ))
    }

    /// An earlier report within the same second counts too.
    pub(super) fn has_reported_since(&self, key: &Key, since: Timestamp) -> ReadResult<bool> {
        let source = self.version_source(key)?;
        Ok(source.is_some_and(|source| source.written_at_seconds >= since.seconds()))
    }

    /// Whether the device runs the image of this job. A version that Umbel copied from another artifact is no proof.
    pub(super) fn runs_image(&self, key: &Key) -> ReadResult<bool> {
        let Some(firmware) = self.firmware(key) else {
            return Ok(false);
        };
        let record = self.context.store.record(&key.device)?;
        if !firmware.has_version(record.as_deref().and_then(running_version)) {
            return Ok(false);
        }

        let copied_from = self
            .version_source(key)?
            .filter(|source| source.is_copy)
            .and_then(|source| source.copied_from);
        Ok(copied_from.is_none_or(|artifact| *artifact == *firmware.artifact.as_str()))
    }

    /// Whether the device's version shows that it has installed this job.
    pub(super) fn has_installed(&self, execution: &Execution) -> ReadResult<bool> {
        let firmware = self.firmware(&execution.key);
        let baseline = execution.baseline.as_deref();
        let ran_it_before = firmware.is_none_or(|firmware| firmware.has_version(baseline));
        Ok(!ran_it_before && self.runs_image(&execution.key)?)
    }

    /// Ends the corrections of the updates that this job reverts. It is stored, because the user may delete the job's rollout.
    pub(super) fn detach_earlier_updates(&mut self, key: &Key, firmware: &Firmware) -> ReadResult {
        let version = firmware.version.as_deref();
        let rollouts = self.context.rollouts;
        for other in rollouts.iter().filter(|other| other.follows_versions()) {
            let other_key = Key::for_rollout(other.id(), key.device.clone());
            let is_reverted = self
                .firmware(&other_key)
                .is_some_and(|earlier| !earlier.is_below(version) && !earlier.has_version(version));
            if is_reverted
                && let Some(mut update) = self.get(&other_key)?
                && matches!(update.status, Status::InProgress | Status::Succeeded)
            {
                update.baseline = None;
                self.rewrite(&update);
            }
        }
        Ok(())
    }

    /// Corrects a finished execution by the version that its device has reported since.
    pub(super) fn follow_version(
        &mut self,
        rollout: &Rollout,
        execution: &mut Execution,
    ) -> ReadResult {
        let key = execution.key.clone();
        let Some((firmware, record)) = self
            .firmware(&key)
            .zip(self.context.store.record(&key.device)?)
        else {
            return Ok(());
        };
        let version = running_version(&record).unwrap_or_default();

        let has_fallen_back = execution.status == Status::Succeeded
            && execution.baseline.is_some()
            && !firmware.has_version(Some(version))
            && firmware.version.as_deref().is_some_and(|target| {
                version_order::is_reverted(version, target, execution.baseline.as_deref())
            });

        let is_late_success = (Status::FAILURES.contains(&execution.status)
            || execution.awaits_repeat())
            && self.has_installed(execution)?;
        // A continuous rollout takes back any skipped target, and the cloud decides for a mirror.
        let may_rejoin = !rollout.is_continuous()
            && execution.status == Status::Skipped
            && matches!(
                execution.code.as_deref(),
                Some(ALREADY_INSTALLED | VERSION_CHANGED)
            );

        // The result of a site can arrive before the shadow, which then has a version from the same second.
        let site_delay = Duration::from_secs(record.remote_site().is_some().into());
        if !(has_fallen_back || is_late_success || may_rejoin)
            || record.created_at > execution.updated_at
            || !self.has_reported_since(&key, execution.updated_at + site_delay)?
        {
            return Ok(());
        }

        if is_late_success {
            self.succeed_unreported(execution)?;
        } else if may_rejoin {
            self.rejoin(execution, false, None)?;
        } else if self.is_replaced_since(execution, execution.updated_at)? {
            // A spare with older firmware has not fallen back.
            if self.accepts_targets(rollout) && self.is_target(rollout, &key.device)? {
                self.rejoin(execution, true, None)?;
            }
        } else if self.find_newer_update(&key, firmware, version)?.is_none() {
            if self.awaits_reboot(execution, firmware, &record)? {
                self.await_version(execution);
            } else {
                self.repeat_or_fail(rollout, execution, version)?;
            }
        }
        Ok(())
    }

    /// Whether the device reported success before it ran the new version, and has not reconnected since.
    fn awaits_reboot(
        &self,
        execution: &Execution,
        firmware: &Firmware,
        record: &DeviceRecord,
    ) -> ReadResult<bool> {
        let session = record.session.as_ref();
        let online_since = session.map_or(record.since, |session| {
            session.connected_at.max(record.since)
        });
        let source = self.version_source(&execution.key)?;
        let copied_from = source.and_then(|source| source.copied_from);
        Ok(record.presence == Presence::Online
            && online_since <= execution.updated_at
            && copied_from.as_deref() == Some(firmware.artifact.as_str()))
    }

    /// Handles a lost update. It gets no retry, which would hide the failure from a gate. A repeat counts as a failure.
    fn repeat_or_fail(
        &mut self,
        rollout: &Rollout,
        execution: &mut Execution,
        version: &str,
    ) -> ReadResult {
        if self.accepts_targets(rollout)
            && execution.installations() < INSTALLATIONS_MAX
            && self.is_target(rollout, &execution.key.device)?
        {
            let fell_back_at = self.context.is_upgraded.then_some(self.context.now);
            self.rejoin(execution, true, fell_back_at)?;
        }

        execution.set_code("VERSION_NOT_KEPT");
        execution.reason = Some(format!(
            "the device returned to version {version} after the update: check the image and the bootloader"
        ));
        if execution.status == Status::Succeeded {
            self.set_status(execution, Status::Failed);
        } else {
            self.rewrite(execution);
        }
        Ok(())
    }
}
