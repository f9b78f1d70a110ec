//! Actions that change a record or a shadow.
//!
//! The undo data is committed first. The device's actor then makes the change, and progress is
//! derived from the stored rows. An owner can therefore crash between any two steps.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;

use super::{
    batch::{Batch, ReadResult, RowReadError},
    definition::Action,
    eligibility::running_version,
    execution_record::{Execution, Key},
    execution_status::Status,
    patch::{effective_state, is_patch_applied, kept_field, partial_undo},
};
use crate::{
    configurations::{ConfigAction, plan_shadow_update, staged},
    device::{Attributes, ConfigShadow, DeviceRecord, Presence, Version, config_failure},
    ids::{ClientId, Name},
    json::{Json, JsonObject, apply_merge_patch, difference, members},
    topic::ShadowKind,
};

/// Maximum characters kept of a device's failure reason.
const REASON_MAX: usize = 1_024;
/// Delay before retrying a busy device actor.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A change for a device's actor to apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Merge this into the record, if that still has this revision.
    Edit(Bytes, u64),
    /// Update this shadow.
    Shadow(ShadowKind, Bytes),
}

/// The result of an [`Effect`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EffectOutcome {
    /// The change is committed.
    Done,
    /// The change may have been applied, and can be retried.
    Unknown,
    /// The change failed permanently.
    Refused(String),
}

/// The progress of an action on one device.
struct ActionProgress {
    /// The write that is still outstanding.
    pending_write: Option<Effect>,
    /// `Ok(true)` once the device has confirmed the change, or the reason why it never will.
    confirmation: Result<bool, String>,
    /// Whether the record is written, but the shadow that carries the configuration is not yet.
    is_shadow_behind: bool,
}

impl ActionProgress {
    fn failed(reason: impl Into<String>) -> Self {
        Self {
            pending_write: None,
            confirmation: Err(reason.into()),
            is_shadow_behind: false,
        }
    }
}

impl Batch<'_> {
    /// Returns the reason why an action does not apply to a device, if any.
    pub(super) fn skip_reason(
        &self,
        action: &Action,
        device: &ClientId,
    ) -> ReadResult<Option<String>> {
        Ok(match (self.context.store.record(device)?, action) {
            (None, _) => Some("there is no such device".to_owned()),
            (Some(record), Action::Configuration(name, _)) => self
                .context
                .plan
                .stageable_configuration(&record.attributes, name)
                .err(),
            (Some(_), _) => None,
        })
    }

    /// Captures [`Execution::baseline`] when a device is released, or returns the reason to skip the
    /// device.
    pub(super) fn capture_undo(
        &self,
        action: &Action,
        device: &ClientId,
    ) -> ReadResult<Result<Option<String>, String>> {
        let store = self.context.store;
        let Some(record) = store.record(device)? else {
            return Ok(Err("the device was deleted".to_owned()));
        };

        let attributes = &record.attributes;
        let undo_patch = |after: &JsonObject, current: &JsonObject| {
            Json::Object(difference(after, current)).to_text()
        };

        Ok(match action {
            Action::Job {
                firmware: Some(_), ..
            } => Ok(Some(
                running_version(&record).unwrap_or_default().to_owned(),
            )),
            Action::Job { .. } | Action::Command(_) => Ok(None),
            Action::RenewCertificate => Ok(Some(store.certificates(device)?.join(" "))),
            Action::Configuration(name, _) => {
                let configuration = self.context.plan.stageable_configuration(attributes, name);
                configuration.map(|configuration| {
                    Some(staged::version(attributes, name, configuration).to_string())
                })
            },
            Action::Shadow(kind, patch) => {
                let current =
                    effective_state(&ConfigShadow::from_shadow(&store.shadow(device, kind)?));
                Ok(Some(undo_patch(
                    &apply_merge_patch(&current, patch),
                    &current,
                )))
            },
            Action::Edit(patch) => {
                let after = attributes.patched(&bytes(patch)).ok();
                Ok(after.map(|mut after| {
                    // A position is replaced as a whole, so the undo patch must contain all of it.
                    after.location.gps.take_if(|gps| {
                        attributes
                            .location
                            .gps
                            .is_some_and(|old_gps| old_gps != *gps)
                    });
                    undo_patch(&as_patch(&after), &as_patch(attributes))
                }))
            },
        })
    }

    /// Starts to revert an execution, unless the same value was changed again since.
    pub(super) fn begin_rollback(
        &mut self,
        action: &Action,
        execution: &mut Execution,
    ) -> ReadResult {
        let undo = undo_action(action, execution).filter(|_| execution.status != Status::Reverting);
        let device = &execution.key.device;
        let Some(undo) = undo else {
            return Ok(());
        };

        let Some(record) = self.context.store.record(device)? else {
            execution.baseline = None;
            self.end_with(execution, Status::Skipped, "the device was deleted");
            return Ok(());
        };

        let is_replaced = execution.predates_device(&record, self.context.now);
        if is_replaced
            || !self.is_in_effect(action, device, &record)?
                && !self.is_in_effect(&undo, device, &record)?
                && !self.narrow_rollback(execution, action, &undo)?
        {
            execution.baseline = None;
            self.end_with(
                execution,
                Status::Skipped,
                "the value was changed again after the rollout, so the newer value is kept",
            );
        } else {
            execution.deadline = None;
            execution.is_restored = self.needs_no_command(&execution.key, &undo, &record)?;
            self.set_status(execution, Status::Reverting);
        }
        Ok(())
    }

    /// Whether a device with a profile already has the state when a change or its rollback begins.
    /// Later, the same state can also mean that an owner crashed between the write and its command.
    pub(super) fn needs_no_command(
        &self,
        key: &Key,
        action: &Action,
        record: &DeviceRecord,
    ) -> ReadResult<bool> {
        if !self.is_sent_by_profile(action, record)
            || self.tracker.effects_in_flight.contains_key(key)
        {
            return Ok(false);
        }
        let progress = self.action_progress(action, &key.device, record)?;
        Ok(progress.pending_write.is_none() && progress.confirmation == Ok(true))
    }

    fn is_sent_by_profile(&self, action: &Action, record: &DeviceRecord) -> bool {
        matches!(action, Action::Shadow(ShadowKind::Classic, patch) if !patch.is_empty())
            && record.remote_site().is_none()
            && self.context.store.profile(record).is_some()
    }

    /// Limits the rollback of a shadow update to the fields that were not changed again. Returns whether there are any.
    fn narrow_rollback(
        &self,
        execution: &mut Execution,
        action: &Action,
        undo: &Action,
    ) -> ReadResult<bool> {
        let (Action::Shadow(kind, patch), Action::Shadow(_, undo_patch)) = (action, undo) else {
            return Ok(false);
        };

        let shadow =
            ConfigShadow::from_shadow(&self.context.store.shadow(&execution.key.device, kind)?);
        let undo_patch = partial_undo(&effective_state(&shadow), patch, Some(undo_patch));
        if undo_patch.is_empty() {
            return Ok(false);
        }

        execution.baseline = Some(Json::Object(undo_patch).to_text());
        execution.reason =
            Some("fields that were changed again keep their newer values".to_owned());
        Ok(true)
    }

    /// Whether the change of an execution is stored, or is being stored.
    pub(super) fn needs_undo(&self, execution: &Execution) -> ReadResult<bool> {
        let key = &execution.key;
        let (Some(rollout), Some(record)) =
            (self.rollout(key), self.context.store.record(&key.device)?)
        else {
            return Ok(false);
        };
        let action = &rollout.definition.action;
        Ok(undo_action(action, execution).is_some()
            && (self.tracker.effects_in_flight.contains_key(key)
                || self.is_in_effect(action, &key.device, &record)?))
    }

    /// Returns whether an action's values are in effect. A device may have cleared `desired` after
    /// applying them.
    fn is_in_effect(
        &self,
        action: &Action,
        device: &ClientId,
        record: &DeviceRecord,
    ) -> ReadResult<bool> {
        if let Action::Shadow(kind, patch) = action
            && is_patch_applied(
                &effective_state(&ConfigShadow::from_shadow(
                    &self.context.store.shadow(device, kind)?,
                )),
                patch,
            )
        {
            return Ok(true);
        }
        Ok(self
            .action_progress(action, device, record)?
            .pending_write
            .is_none())
    }

    /// Ends a rollback that the device has confirmed. A delta omits deleted fields, so the device keeps their values.
    fn end_rollback(
        &mut self,
        execution: &mut Execution,
        record: &DeviceRecord,
        action: &Action,
        undo: &Action,
    ) -> ReadResult {
        if !self.stop_delivery(execution, record)? {
            return Ok(());
        }

        if let (Action::Shadow(kind, patch), Action::Shadow(_, undo_patch)) = (action, undo) {
            let reported =
                ConfigShadow::from_shadow(&self.context.store.shadow(&execution.key.device, kind)?)
                    .reported;
            if let Some(field) = kept_field(&reported, patch, undo_patch) {
                self.fail(
                    execution,
                    format!(
                        "`{field}` had no earlier value, and the device still reports the new one"
                    ),
                );
                return Ok(());
            }
        }

        execution.baseline = None;
        self.set_status(execution, Status::Reverted);
        Ok(())
    }

    /// Requests the write if it is outstanding, and checks for the device's confirmation.
    pub(super) fn drive_change(
        &mut self,
        execution: &mut Execution,
        record: &DeviceRecord,
    ) -> ReadResult {
        let key = execution.key.clone();
        let rollout = self
            .rollout(&key)
            .filter(|_| !self.tracker.effects_in_flight.contains_key(&key));
        let Some(forward_action) = rollout.map(|rollout| &rollout.definition.action) else {
            return Ok(());
        };

        let is_reverting = execution.status == Status::Reverting;
        let undo = is_reverting
            .then(|| undo_action(forward_action, execution))
            .flatten();
        let action = undo.as_ref().unwrap_or(forward_action);

        let mut progress = self.action_progress(action, &key.device, record)?;
        let is_unwritten =
            execution.status == Status::Queued || (is_reverting && !execution.is_restored);
        if let Action::Shadow(kind, patch) = action
            && is_unwritten
            && (progress.confirmation == Ok(false) || self.is_sent_by_profile(action, record))
        {
            // Rewrite even a stored value: an owner may have crashed between the update and its
            // delta or command.
            progress.pending_write = Some(desired_update(kind, patch));
        }

        match (progress.pending_write, progress.confirmation) {
            (Some(effect), _) if is_unwritten => {
                self.tracker
                    .effects_in_flight
                    .insert(key.clone(), execution.status);
                self.changes.effects.push((key, effect));
            },
            _ if execution.withdrawal().is_some() => {
                if !progress.is_shadow_behind {
                    self.finish_withdrawal(execution, record)?;
                }
            },
            (_, Ok(true)) if is_reverting => {
                self.end_rollback(execution, record, forward_action, action)?;
            },
            (_, Ok(true)) => self.set_status(execution, Status::Succeeded),
            (_, Err(reason)) => self.fail(execution, reason),
            (Some(_), Ok(false)) => {
                self.fail(
                    execution,
                    "the value was changed again before the device confirmed it".into(),
                );
            },
            (None, Ok(false)) if is_reverting || execution.status == Status::InProgress => {},
            (None, Ok(false)) => self.await_confirmation(execution, record)?,
        }
        Ok(())
    }

    /// The timeout starts only when the device can have the change: it is online, and its site has the change.
    fn await_confirmation(
        &mut self,
        execution: &mut Execution,
        record: &DeviceRecord,
    ) -> ReadResult {
        if record.presence == Presence::Online {
            if !self.is_in_transit(execution, record)? {
                self.start(execution);
                self.set_status(execution, Status::InProgress);
                return Ok(());
            }
            self.poll_site(&execution.key);
        }

        if execution.status == Status::Queued {
            self.set_status(execution, Status::Sent);
        }
        Ok(())
    }

    /// Records the result of an effect.
    pub fn record_effect_outcome(
        &mut self,
        key: &Key,
        mut outcome: EffectOutcome,
    ) -> Result<(), RowReadError> {
        let status_at_request = self.tracker.effects_in_flight.remove(key);
        let open_execution = self.tracker.open_executions.get(key);
        // Ignore the result of a forward change once the rollback has started.
        let Some(mut execution) = open_execution
            .filter(|execution| Some(execution.status) == status_at_request)
            .cloned()
        else {
            return self.reconcile(key);
        };

        if outcome == EffectOutcome::Done {
            outcome = self.send_stored_change(&execution)?;
        }
        match outcome {
            EffectOutcome::Done | EffectOutcome::Refused(_) if execution.is_job_in(None) => {
                self.finish_recording(&mut execution, &outcome);
            },
            EffectOutcome::Done if execution.is_command() => {
                execution.is_restored = true;
                self.set_status(&mut execution, Status::Queued);
            },
            EffectOutcome::Done if execution.status == Status::Queued => {
                self.set_status(&mut execution, Status::Sent);
            },
            EffectOutcome::Done => {
                execution.is_restored = true;
                self.set_status(&mut execution, Status::Reverting);
            },
            // The shadow of a deleted device was deleted too, or was changed again.
            EffectOutcome::Refused(_) if execution.withdrawal() == Some(Status::Skipped) => {
                execution.end_withdrawal();
                self.set_status(&mut execution, Status::Skipped);
            },
            EffectOutcome::Refused(reason) => self.fail(&mut execution, reason),
            EffectOutcome::Unknown => {
                self.tracker
                    .timers
                    .insert((self.context.now + RETRY_AFTER, key.clone()));
                return Ok(());
            },
        }

        self.reconcile(key)
    }

    pub(super) fn fail(&mut self, execution: &mut Execution, mut reason: String) {
        if execution.status == Status::Reverting {
            execution.baseline = None;
            execution.end_withdrawal();
            reason = format!("cannot roll back: {reason}");
        }
        self.end_with(execution, Status::Failed, reason);
    }

    fn action_progress(
        &self,
        action: &Action,
        device: &ClientId,
        record: &DeviceRecord,
    ) -> ReadResult<ActionProgress> {
        Ok(match action {
            Action::Configuration(name, version) => {
                self.configuration_progress(name, *version, device, record)?
            },
            Action::Shadow(kind, patch) => {
                let shadow = ConfigShadow::from_shadow(&self.context.store.shadow(device, kind)?);
                // Deltas omit deleted fields, so the device does not have to confirm them.
                let values = apply_merge_patch(&JsonObject::default(), patch);

                ActionProgress {
                    pending_write: (!is_patch_applied(&shadow.desired, patch))
                        .then(|| desired_update(kind, patch)),
                    confirmation: Ok(is_patch_applied(&shadow.reported, &values)),
                    is_shadow_behind: false,
                }
            },
            Action::Edit(patch) => match record.attributes.patched(&bytes(patch)) {
                Err(error) => ActionProgress::failed(error.to_string()),
                Ok(patched) => ActionProgress {
                    pending_write: (patched != record.attributes)
                        .then(|| Effect::Edit(bytes(patch), record.revision)),
                    confirmation: Ok(true),
                    is_shadow_behind: false,
                },
            },
            Action::Job { .. } | Action::Command(_) | Action::RenewCertificate => {
                ActionProgress::failed("the action changes no stored state")
            },
        })
    }

    /// A rollout only selects the version. The regular configuration delivery writes the shadow.
    fn configuration_progress(
        &self,
        name: &Name,
        version: Version,
        device: &ClientId,
        record: &DeviceRecord,
    ) -> ReadResult<ActionProgress> {
        let plan = self.context.plan;
        let attributes = &record.attributes;
        let configuration = match plan.stageable_configuration(attributes, name) {
            Ok(configuration) if configuration.versions.contains_key(&version) => configuration,
            Ok(_) => {
                return Ok(ActionProgress::failed(format!(
                    "`{name}` has no version {version} any more"
                )));
            },
            Err(reason) => return Ok(ActionProgress::failed(reason)),
        };

        if staged::version(attributes, name, configuration) != version {
            let patch = json!({ "attributes": { staged::STAGED_ATTRIBUTE: staged::attribute_with(attributes, name, configuration, version) } });
            return Ok(ActionProgress {
                pending_write: Some(Effect::Edit(patch.to_string().into(), record.revision)),
                confirmation: Ok(false),
                is_shadow_behind: false,
            });
        }

        let (effective_config, shadow_kind) =
            match (plan.resolve(attributes), &plan.delivery().shadow) {
                (Ok(Some(effective_config)), Some(shadow_kind)) => {
                    (effective_config, ShadowKind::Named(shadow_kind.clone()))
                },
                (Err(error), _) => return Ok(ActionProgress::failed(error.to_string())),
                (Ok(_), _) => return Ok(ActionProgress::failed("`configurations.shadow` is off")),
            };

        let shadow = self.context.store.shadow(device, &shadow_kind)?;
        let config_shadow = ConfigShadow::from_shadow(&shadow);
        let action = plan_shadow_update(&config_shadow, &effective_config);
        let is_shadow_behind = matches!(action, ConfigAction::Update(..));
        let confirmation = match action {
            ConfigAction::UpToDate if config_shadow.reported_label() == config_shadow.label() => {
                Ok(true)
            },
            ConfigAction::UpToDate => config_failure::reason(&shadow).map_or(Ok(false), |reason| {
                Err(reason.chars().take(REASON_MAX).collect())
            }),
            ConfigAction::Update(..) => Ok(false),
            ConfigAction::Unmanaged => {
                Err("another client created the device's configuration shadow".into())
            },
        };

        Ok(ActionProgress {
            pending_write: None,
            confirmation,
            is_shadow_behind,
        })
    }
}

/// Returns the inverse action.
fn undo_action(action: &Action, execution: &Execution) -> Option<Action> {
    let baseline = execution.baseline.as_deref()?;
    match action {
        Action::Configuration(name, _) => {
            Some(Action::Configuration(name.clone(), baseline.parse().ok()?))
        },
        Action::Shadow(kind, _) => Some(Action::Shadow(kind.clone(), members(baseline).ok()?)),
        Action::Edit(_) => Some(Action::Edit(members(baseline).ok()?)),
        Action::Job { .. } | Action::Command(_) | Action::RenewCertificate => None,
    }
}

pub(super) fn desired_update(shadow: &ShadowKind, patch: &JsonObject) -> Effect {
    let desired = Json::Object(patch.clone()).to_text();
    Effect::Shadow(
        shadow.clone(),
        format!(r#"{{"state":{{"desired":{desired}}}}}"#).into(),
    )
}

fn bytes(patch: &JsonObject) -> Bytes {
    Json::Object(patch.clone()).to_text().into()
}

/// Returns the merge patch that creates these attributes.
fn as_patch(attributes: &Attributes) -> JsonObject {
    let patch = serde_json::Value::Object(attributes.to_patch());
    members(&patch.to_string()).unwrap_or_default()
}
