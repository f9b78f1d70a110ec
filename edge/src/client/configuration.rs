//! Tests new configurations, and confirms them or rolls them back.
//!
//! A trial is recorded on disk before the new file is written. The record is cleared only after the application has loaded the
//! file. After a power failure, the next start therefore finds either no trial, or one that it rolls back.

use std::{
    net::{TcpStream, ToSocketAddrs as _},
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    handlers::call_with_timeout,
    shadow,
    shared::{PendingFetch, Shared},
};
use crate::{
    ConfigurationStatus, Error, Result,
    error::sanitize_line,
    files,
    folder::{self, ConnectionSettings, Folder, Object},
};

const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// One power failure can be a coincidence. A configuration that is interrupted twice counts as the cause.
const ATTEMPTS_MAX: u8 = 2;
const ROLLBACKS_MAX: u8 = 3;
/// The field in `reported` that signals a failure to a rollout.
const ERROR: &str = "config_error";

/// A configuration for the device's application.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Configuration {
    /// The version, such as `v1.2`. `None` until the server has sent a configuration.
    pub version: Option<String>,
    /// The settings, as a JSON object.
    pub body: Value,
}

impl Configuration {
    pub(super) fn from_desired(desired: &Object) -> Self {
        let mut body = desired.clone();
        body.remove("version");
        Self {
            version: version(desired).map(str::to_owned),
            body: body.into(),
        }
    }
}

/// The state of configuration trials. Each configuration is stored as it appeared in the shadow's `desired` section.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Trials {
    confirmed: Option<Object>,
    /// The configuration that was tested last, unless it was confirmed.
    candidate: Option<Candidate>,
    /// The file was restored from `confirmed`, and the application has not been notified yet.
    is_rewritten: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Candidate {
    desired: Object,
    attempts: u8,
    /// Number of rollbacks started for this attempt.
    #[serde(rename = "returns")]
    rollbacks: u8,
    is_on_trial: bool,
    failure: Option<String>,
}

impl Trials {
    fn read(folder: &Folder) -> Self {
        // Without this state, the file's configuration is tested like a new one.
        let result = files::read_json(&folder.file(folder::TRIALS));
        result.ok().flatten().unwrap_or_default()
    }

    fn write(&self, folder: &Folder) -> Result<()> {
        let write = || files::write_json(&folder.file(folder::TRIALS), self);
        folder.reserve().retry_on_disk_full(write)
    }

    fn is_on_trial(&self) -> bool {
        self.candidate
            .as_ref()
            .is_some_and(|candidate| candidate.is_on_trial)
    }

    /// Restores the last good file before the application starts, if a trial was interrupted or the file was modified.
    pub(super) fn restore(folder: &Folder, settings: &ConnectionSettings) -> Result<()> {
        let trials = Self::read(folder);
        if trials.is_on_trial() {
            restore_file(folder)?;
        }
        // Not fatal: the queue must still be delivered.
        if let Err(error) = trials.rewrite(folder, settings) {
            tracing::error!(%error, "cannot restore the confirmed configuration file");
        }
        Ok(())
    }

    /// Restores the confirmed version in the file. Leaves the file unchanged until a version is confirmed.
    fn rewrite(mut self, folder: &Folder, settings: &ConnectionSettings) -> Result<()> {
        let Some(confirmed) = self
            .confirmed
            .clone()
            .filter(|confirmed| !folder.has_configuration(confirmed))
        else {
            return Ok(());
        };

        tracing::warn!(
            version = version(&confirmed),
            "the configuration file is missing or modified: restoring the confirmed version"
        );
        // Rolling back a trial notifies the application anyway.
        self.is_rewritten = !self.is_on_trial();
        self.write(folder)?;

        let path = folder.file(folder::CONFIGURATION);
        let contents = settings.merged_with(&confirmed);
        folder
            .reserve()
            .retry_on_disk_full(|| files::write_json(&path, &contents))
    }

    pub(crate) fn status(folder: &Folder) -> ConfigurationStatus {
        let Self {
            confirmed,
            candidate,
            ..
        } = Self::read(folder);
        let version_of = |desired: &Object| version(desired).map(str::to_owned);
        let find_version = |predicate: fn(&Candidate) -> bool| {
            version_of(&candidate.as_ref().filter(|trial| predicate(trial))?.desired)
        };

        ConfigurationStatus {
            confirmed: confirmed.as_ref().and_then(version_of),
            on_trial: find_version(|trial| trial.is_on_trial),
            failed: find_version(|trial| trial.failure.is_some()),
            failure: candidate.and_then(|trial| trial.failure),
        }
    }

    /// Returns the reason if this configuration has failed.
    fn failure(&self, desired: &Object) -> Option<&str> {
        let candidate = self.candidate.as_ref();
        candidate
            .filter(|trial| trial.desired == *desired)?
            .failure
            .as_deref()
    }

    /// Returns the patch that brings `reported` up to date, or `None` if it is current.
    fn report(&self, desired: &Object, reported: &Object) -> Option<Object> {
        let mut actual = self.confirmed.clone().unwrap_or_default();
        if let Some(reason) = self.failure(desired) {
            let error = json!({ "version": version(desired), "reason": reason });
            actual.insert(ERROR.to_owned(), error);
        }
        Some(difference(reported, &actual)).filter(|patch| !patch.is_empty())
    }
}

/// Why a trial ended without confirmation.
enum RollbackReason {
    Failed(String),
    Interrupted,
}

struct ConfigurationSync<'a> {
    shared: &'a Shared,
    trials: Trials,
}

pub(super) fn run(shared: &Shared) {
    let trials = Trials::read(&shared.folder);
    let mut sync = ConfigurationSync { shared, trials };
    let mut backoff = shared.settings.backoff;

    loop {
        let is_running = match sync.step() {
            Ok(()) => {
                backoff.reset();
                shared.wait_for_fetch(&PendingFetch::Configuration)
            },
            Err(error) => {
                tracing::warn!(%error, "cannot sync the configuration");
                shared.sleep_after_error(&error, backoff.next_delay(None))
            },
        };
        if !is_running {
            return;
        }
    }
}

impl ConfigurationSync<'_> {
    /// Reconciles the file and `reported` with the shadow's `desired` section.
    fn step(&mut self) -> Result<()> {
        // Roll back before using the network, because the trial may have broken it.
        if self.trials.is_on_trial() {
            self.roll_back(RollbackReason::Interrupted)?;
        }
        self.apply_rewritten();

        let shared = self.shared;
        let shadow_name = Some(self.shared.settings.config_shadow.as_str());
        loop {
            let Some(document) =
                shared.with_retry(|connection| shadow::get(shared, connection, shadow_name))
            else {
                return Ok(());
            };
            let document = document?.unwrap_or_default();
            let section = |pointer| {
                document
                    .pointer(pointer)
                    .and_then(Value::as_object)
                    .cloned()
            };
            // A shadow without a version is not a managed configuration.
            let Some(desired) =
                section("/state/desired").filter(|desired| version(desired).is_some())
            else {
                return Ok(());
            };

            let is_confirmed = self.trials.confirmed.as_ref() == Some(&desired);
            if !is_confirmed && self.trials.failure(&desired).is_none() {
                self.attempt(desired)?;
                continue;
            }
            if is_confirmed && self.trials.candidate.is_some() {
                // The failed configuration is no longer desired. Forget it, so that it is retried
                // if it is requested again.
                self.trials.candidate = None;
                self.save()?;
            }

            let reported = section("/state/reported").unwrap_or_default();
            let Some(patch) = self.trials.report(&desired, &reported) else {
                return Ok(());
            };
            let state = json!({ "reported": patch });
            let result = shared.with_retry(|connection| {
                shadow::update(shared, connection, shadow_name, state.clone())
            });
            return result.transpose().map(drop);
        }
    }

    fn apply_rewritten(&mut self) {
        if !std::mem::take(&mut self.trials.is_rewritten) {
            return;
        }
        // Try to save first, because the handler may terminate this process.
        drop(self.save());
        let confirmed = self.trials.confirmed.clone().unwrap_or_default();
        if let Err(error) = self.apply(&confirmed, self.shared.settings.confirm_timeout) {
            tracing::error!(why = error, "cannot reapply the confirmed configuration");
        }
    }

    fn attempt(&mut self, desired: Object) -> Result<()> {
        let folder = &self.shared.folder;
        let last_good = self.trials.confirmed.clone();
        // The configuration from provisioning is unconfirmed, and cannot be its own rollback
        // target.
        let last_good =
            last_good.or_else(|| folder.desired().ok().filter(|current| *current != desired));
        let last_good = last_good.unwrap_or_default();
        // A rollback is then a rename, which works on a full disk.
        self.write(folder::LAST_GOOD, &last_good)?;

        let previous = self
            .trials
            .candidate
            .as_ref()
            .filter(|candidate| candidate.desired == desired);
        let mut trials = self.trials.clone();
        trials.candidate = Some(Candidate {
            attempts: previous
                .map_or(0, |candidate| candidate.attempts)
                .saturating_add(1),
            desired: desired.clone(),
            rollbacks: 0,
            is_on_trial: true,
            failure: None,
        });
        self.commit(trials)?;

        tracing::info!(version = version(&desired), "testing a new configuration");
        if let Err(reason) = self.run_trial(&desired) {
            return self.roll_back(reason);
        }

        tracing::info!(version = version(&desired), "configuration confirmed");
        self.commit(Trials {
            confirmed: Some(desired),
            ..Trials::default()
        })?;
        files::remove(&folder.file(folder::LAST_GOOD))
    }

    /// Applies a configuration, then waits until the application has been healthy for long enough and the server is reachable.
    fn run_trial(&self, desired: &Object) -> Result<(), RollbackReason> {
        let shared = self.shared;
        let settings = &self.shared.settings;
        let deadline = Instant::now() + settings.confirm_timeout;
        let remaining = || deadline.saturating_duration_since(Instant::now());

        let write_result = self.write(folder::CONFIGURATION, desired);
        write_result.map_err(|error| RollbackReason::Failed(error.to_string()))?;
        let apply_result = self.apply(desired, remaining());
        apply_result
            .map_err(|reason| RollbackReason::Failed(format!("it cannot be applied: {reason}")))?;

        let mut healthy_since = None;
        let mut last_failure = None;
        while !remaining().is_zero() {
            let check = shared.handlers.health_check.as_ref().map(Arc::clone);
            match check.map_or(Ok(()), |check| {
                call_with_timeout(remaining(), move || check())
            }) {
                // The deadline interrupted this check, so keep the previous failure as the reason.
                Err(_) if remaining().is_zero() && last_failure.is_some() => {},
                Err(reason) => {
                    healthy_since = None;
                    last_failure = Some(format!("the health check fails: {reason}"));
                },
                Ok(())
                    if healthy_since.get_or_insert_with(Instant::now).elapsed()
                        < settings.healthy_for => {},
                Ok(()) => match check_connectivity(shared, remaining()) {
                    Ok(()) => return Ok(()),
                    Err(error) => {
                        last_failure = Some(format!("the server is unreachable with it: {error}"));
                    },
                },
            }

            if !shared.sleep(
                HEALTH_CHECK_INTERVAL
                    .min(settings.confirm_timeout / 10)
                    .min(remaining()),
            ) {
                return Err(RollbackReason::Interrupted);
            }
        }

        let timeout_reason =
            || "it did not stay healthy for long enough before the timeout".to_owned();
        Err(RollbackReason::Failed(
            last_failure.unwrap_or_else(timeout_reason),
        ))
    }

    fn roll_back(&mut self, cause: RollbackReason) -> Result<()> {
        let folder = &self.shared.folder;
        if let Some(candidate) = &mut self.trials.candidate {
            let interrupted_twice =
                || "the device stopped or lost power twice while trying it".to_owned();
            let failure = match cause {
                RollbackReason::Failed(error) => Some(sanitize_line(&error)),
                RollbackReason::Interrupted => {
                    (candidate.attempts >= ATTEMPTS_MAX).then(interrupted_twice)
                },
            };
            candidate.rollbacks = candidate.rollbacks.saturating_add(1);
            candidate.failure = candidate.failure.take().or(failure);

            let reason = candidate
                .failure
                .as_deref()
                .unwrap_or("its trial was interrupted");
            tracing::warn!(
                version = version(&candidate.desired),
                reason,
                "rolling back to the last good configuration"
            );
        }

        // Try to save the reason first, because the handler may terminate this process. If it does
        // so every time, it is eventually skipped.
        drop(self.save());
        restore_file(folder)?;

        let rollbacks = self
            .trials
            .candidate
            .as_ref()
            .map_or(0, |candidate| candidate.rollbacks);
        let desired = folder.desired().unwrap_or_default();
        if rollbacks <= ROLLBACKS_MAX
            && let Err(error) = self.apply(&desired, self.shared.settings.confirm_timeout)
        {
            tracing::error!(
                why = error,
                "rollback failed: cannot apply the last good configuration"
            );
        }

        if let Some(candidate) = &mut self.trials.candidate {
            candidate.is_on_trial = false;
        }
        self.save()
    }

    fn apply(&self, desired: &Object, timeout: Duration) -> Result<(), String> {
        let Some(handler) = self.shared.handlers.configuration.as_ref().map(Arc::clone) else {
            return Ok(());
        };
        let configuration = Configuration::from_desired(desired);
        call_with_timeout(timeout, move || handler(&configuration))
    }

    fn write(&self, file_name: &str, desired: &Object) -> Result<()> {
        let folder = &self.shared.folder;
        let contents = self.shared.access.settings.merged_with(desired);
        folder
            .reserve()
            .retry_on_disk_full(|| files::write_json(&folder.file(file_name), &contents))
    }

    /// Saves the new state, and keeps the old one if that fails.
    fn commit(&mut self, trials: Trials) -> Result<()> {
        let previous = std::mem::replace(&mut self.trials, trials);
        self.save().inspect_err(|_| self.trials = previous)
    }

    fn save(&self) -> Result<()> {
        self.trials.write(&self.shared.folder)
    }
}

/// Checks that the server responds and accepts a new connection. An open connection survives wrong DNS or firewall settings.
fn check_connectivity(shared: &Shared, time_limit: Duration) -> Result<()> {
    let connection = shared.link()?;
    let Some(broker) = shared.access.broker.clone() else {
        return Ok(());
    };

    let server = broker.to_string();
    let timeout = shared.settings.timeout;
    let (topic, body) = shadow::request(
        shared,
        Some(&shared.settings.config_shadow),
        "get",
        json!({}),
    )?;

    let result = call_with_timeout(time_limit, move || {
        let response = connection.request(&topic, &body);
        shadow::none_if_not_found(response).map_err(|error| error.to_string())?;
        let addresses = (broker.host.as_str(), broker.port).to_socket_addrs();
        let mut addresses = addresses.map_err(|error| error.to_string())?;
        let is_open =
            addresses.any(|address| TcpStream::connect_timeout(&address, timeout).is_ok());
        is_open
            .then_some(())
            .ok_or_else(|| "cannot open a new connection".to_owned())
    });
    result.map_err(|reason| Error::Unreachable { server, reason })
}

fn restore_file(folder: &Folder) -> Result<()> {
    let last_good = folder.file(folder::LAST_GOOD);
    if files::exists(&last_good)? {
        files::rename(&last_good, &folder.file(folder::CONFIGURATION))?;
    }
    Ok(())
}

fn version(desired: &Object) -> Option<&str> {
    desired.get("version")?.as_str()
}

/// Returns the merge patch (RFC 7396) that turns `from` into `to`.
fn difference(from: &Object, to: &Object) -> Object {
    let removed = from.keys().filter(|name| !to.contains_key(*name));
    let mut patch: Object = removed.map(|name| (name.clone(), Value::Null)).collect();

    for (name, value) in to
        .iter()
        .filter(|(name, value)| from.get(*name) != Some(value))
    {
        let change = match (from.get(name), value) {
            (Some(Value::Object(from)), Value::Object(to)) => difference(from, to).into(),
            _ => value.clone(),
        };
        patch.insert(name.clone(), change);
    }
    patch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_removes_deleted_fields_and_includes_the_failure_of_the_desired_version() {
        let trials = json!({
            "confirmed": {"version": "v1.0", "a": {"b": 1, "c": 2}},
            "candidate": {"desired": {"version": "v1.1"}, "attempts": 1, "returns": 1, "is_on_trial": false, "failure": "too slow"},
        });
        let trials: Trials = serde_json::from_value(trials).unwrap();
        let report = |desired: Value, reported: Value| {
            let patch = trials.report(desired.as_object().unwrap(), reported.as_object().unwrap());
            patch.map(Value::Object)
        };
        let good = Value::Object(trials.confirmed.clone().unwrap());
        assert_eq!(report(good.clone(), good.clone()), None);
        let failure = json!({"config_error": {"version": "v1.1", "reason": "too slow"}});
        assert_eq!(
            report(json!({"version": "v1.1"}), good.clone()),
            Some(failure)
        );
        let old = json!({"version": "v0.9", "a": {"b": 1, "x": 0}, "y": 0, "config_error": {}});
        let patch =
            json!({"version": "v1.0", "a": {"c": 2, "x": null}, "y": null, "config_error": null});
        assert_eq!(report(good, old), Some(patch));
    }
}
