//! Actions that change a record or a shadow: what leads back is committed first, then the device's actor makes the change, and
//! the rows tell how far it is. So it does not matter between which two of these an owner dies.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;

use super::{
    batch::{Batch, Read, Unreadable},
    definition::Action,
    execution_record::{Execution, Key},
    execution_status::Status,
    patch::{effective, holds, kept_field, partial_undo},
};
use crate::{
    configurations::{Step, staged, step},
    device::{Attributes, DeviceRecord, Held, Presence, Version, config_failure},
    ids::{ClientId, Name},
    json::{Json, Members, difference, members, merged},
    topic::ShadowKind,
};

/// Characters of a device's reason that are kept.
const REASON_MAX: usize = 1_024;
/// Before a device's actor that was busy is asked again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// What the actor of a device has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Merge this into the record, if that still has this revision.
    Edit(Bytes, u64),
    /// Update this shadow.
    Shadow(ShadowKind, Bytes),
}

/// What came of an [`Effect`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// It is committed.
    Done,
    /// It may work later, or has worked.
    Unknown,
    /// It never will, for this reason.
    Refused(String),
}

/// How a device stands to an action.
struct Standing {
    /// What is still to be written.
    missing: Option<Effect>,
    /// Whether the device has said that it follows, or why it never will.
    confirmed: Result<bool, String>,
    /// Whether the record is written, but the shadow that carries the configuration is not yet.
    is_shadow_behind: bool,
}

impl Standing {
    fn failed(why: impl Into<String>) -> Self {
        Self {
            missing: None,
            confirmed: Err(why.into()),
            is_shadow_behind: false,
        }
    }
}

impl Batch<'_> {
    /// Why an action is not for a device, if it is not.
    pub(super) fn obstacle(&self, action: &Action, device: &ClientId) -> Read<Option<String>> {
        Ok(match (self.context.store.record(device)?, action) {
            (None, _) => Some("there is no such device".to_owned()),
            (Some(record), Action::Configuration(name, _)) => {
                self.context.plan.stageable(&record.attributes, name).err()
            },
            (Some(_), _) => None,
        })
    }

    /// [`Execution::before`] of a device that is released now, or why it is not.
    pub(super) fn snapshot(
        &self,
        action: &Action,
        device: &ClientId,
    ) -> Read<Result<Option<String>, String>> {
        let store = self.context.store;
        let Some(record) = store.record(device)? else {
            return Ok(Err("the device was deleted".to_owned()));
        };
        let said = &record.attributes;
        let back = |after: &Members, now: &Members| Json::Object(difference(after, now)).to_text();
        Ok(match action {
            Action::Job { .. } | Action::Command(_) => Ok(None),
            Action::RenewCertificate => Ok(Some(store.certificates(device)?.join(" "))),
            Action::Configuration(name, _) => {
                let one = self.context.plan.stageable(said, name);
                one.map(|one| Some(staged::version(said, name, one).to_string()))
            },
            Action::Shadow(kind, patch) => {
                let current = effective(&Held::of(&store.shadow(device, kind)?));
                Ok(Some(back(&merged(&current, patch), &current)))
            },
            Action::Edit(patch) => {
                let after = said.patched(&bytes(patch)).ok();
                Ok(after.map(|mut after| {
                    // A position is replaced as a whole, so the way back names all of it.
                    after
                        .location
                        .gps
                        .take_if(|gps| said.location.gps.is_some_and(|was| was != *gps));
                    back(&as_patch(&after), &as_patch(said))
                }))
            },
        })
    }

    /// Turns an execution round, unless somebody else has changed the same thing since.
    pub(super) fn begin_rollback(&mut self, action: &Action, execution: &mut Execution) -> Read {
        let undo = undo(action, execution).filter(|_| execution.status != Status::Reverting);
        let device = &execution.key.device;
        let Some(undo) = undo else {
            return Ok(());
        };
        let Some(record) = self.context.store.record(device)? else {
            execution.before = None;
            self.end_with(execution, Status::Skipped, "the device was deleted");
            return Ok(());
        };
        let is_replaced = execution.is_of_earlier(&record, self.context.now);
        if is_replaced
            || !self.has(action, device, &record)?
                && !self.has(&undo, device, &record)?
                && !self.narrow_rollback(execution, (action, &undo))?
        {
            execution.before = None;
            self.end_with(
                execution,
                Status::Skipped,
                "the value was changed again after the rollout, so the newer value is kept",
            );
        } else {
            (execution.deadline, execution.is_restored) = (None, false);
            self.set(execution, Status::Reverting);
        }
        Ok(())
    }

    /// Limits the rollback of a shadow update to the fields that were not changed again. Returns whether there are any.
    fn narrow_rollback(
        &self,
        execution: &mut Execution,
        actions: (&Action, &Action),
    ) -> Read<bool> {
        let (Action::Shadow(kind, patch), Action::Shadow(_, back)) = actions else {
            return Ok(false);
        };
        let held = Held::of(&self.context.store.shadow(&execution.key.device, kind)?);
        let back = partial_undo(&effective(&held), patch, Some(back));
        if back.is_empty() {
            return Ok(false);
        }
        execution.before = Some(Json::Object(back).to_text());
        execution.reason =
            Some("fields that were changed again keep their newer values".to_owned());
        Ok(true)
    }

    /// Whether the change of an execution is stored, or is being stored.
    pub(super) fn needs_undo(&self, execution: &Execution) -> Read<bool> {
        let key = &execution.key;
        let (Some(rollout), Some(record)) =
            (self.rollout(key), self.context.store.record(&key.device)?)
        else {
            return Ok(false);
        };
        let action = &rollout.definition.action;
        Ok(undo(action, execution).is_some()
            && (self.tracker.applying.contains_key(key)
                || self.has(action, &key.device, &record)?))
    }

    /// Whether the values of an action are in force. A device may have cleared `desired` after it applied them.
    fn has(&self, action: &Action, device: &ClientId, record: &DeviceRecord) -> Read<bool> {
        if let Action::Shadow(kind, patch) = action
            && holds(
                &effective(&Held::of(&self.context.store.shadow(device, kind)?)),
                patch,
            )
        {
            return Ok(true);
        }
        Ok(self.standing(action, device, record)?.missing.is_none())
    }

    /// Ends a rollback that the device has confirmed. A delta omits deleted fields, so the device keeps their values.
    fn end_rollback(
        &mut self,
        execution: &mut Execution,
        record: &DeviceRecord,
        (action, undo): (&Action, &Action),
    ) -> Read {
        if !self.stop_delivery(execution, record)? {
            return Ok(());
        }
        if let (Action::Shadow(kind, patch), Action::Shadow(_, back)) = (action, undo) {
            let reported =
                Held::of(&self.context.store.shadow(&execution.key.device, kind)?).reported;
            if let Some(field) = kept_field(&reported, patch, back) {
                self.fail(
                    execution,
                    format!(
                        "`{field}` had no earlier value, and the device still reports the new one"
                    ),
                );
                return Ok(());
            }
        }
        execution.before = None;
        self.set(execution, Status::Reverted);
        Ok(())
    }

    /// Has the change written, and looks whether the device follows.
    pub(super) fn pursue(&mut self, execution: &mut Execution, record: &DeviceRecord) -> Read {
        let key = execution.key.clone();
        let rollout = self
            .rollout(&key)
            .filter(|_| !self.tracker.applying.contains_key(&key));
        let Some(forward) = rollout.map(|rollout| &rollout.definition.action) else {
            return Ok(());
        };
        let is_reverting = execution.status == Status::Reverting;
        let undo = is_reverting.then(|| undo(forward, execution)).flatten();
        let action = undo.as_ref().unwrap_or(forward);
        let mut standing = self.standing(action, &key.device, record)?;
        let is_unwritten =
            execution.status == Status::Queued || (is_reverting && !execution.is_restored);
        if let Action::Shadow(kind, patch) = action
            && is_unwritten
            && standing.confirmed == Ok(false)
        {
            // Also if it is there: an owner may have died between the update and its delta.
            standing.missing = Some(desire(kind, patch));
        }
        match (standing.missing, standing.confirmed) {
            (Some(effect), _) if is_unwritten => {
                self.tracker.applying.insert(key.clone(), execution.status);
                self.changes.effects.push((key, effect));
            },
            _ if execution.withdrawal().is_some() => {
                if !standing.is_shadow_behind {
                    self.finish_withdrawal(execution, record)?;
                }
            },
            (_, Ok(true)) if is_reverting => {
                self.end_rollback(execution, record, (forward, action))?;
            },
            (_, Ok(true)) => self.set(execution, Status::Succeeded),
            (_, Err(why)) => self.fail(execution, why),
            (Some(_), Ok(false)) => {
                self.fail(
                    execution,
                    "the value was changed again before the device confirmed it".into(),
                );
            },
            (None, Ok(false)) if is_reverting || execution.status == Status::InProgress => {},
            // The time of a device that sleeps does not run.
            (None, Ok(false)) if record.presence == Presence::Online => {
                self.start(execution);
                self.set(execution, Status::InProgress);
            },
            (None, Ok(false)) if is_unwritten => self.set(execution, Status::Sent),
            (None, Ok(false)) => {},
        }
        Ok(())
    }

    /// Hears what came of an effect.
    pub fn applied(&mut self, key: &Key, outcome: Applied) -> Result<(), Unreadable> {
        let asked_in = self.tracker.applying.remove(key);
        let open = self.tracker.open.get(key);
        // What came of the way there says nothing of the way back.
        let Some(mut execution) = open.filter(|one| Some(one.status) == asked_in).cloned() else {
            return self.review(key);
        };
        match outcome {
            Applied::Done if execution.is_command() => {
                execution.is_restored = true;
                self.set(&mut execution, Status::Queued);
            },
            Applied::Done if execution.status == Status::Queued => {
                self.set(&mut execution, Status::Sent);
            },
            Applied::Done => {
                execution.is_restored = true;
                self.set(&mut execution, Status::Reverting);
            },
            // The shadow of a deleted device was deleted too, or was changed again.
            Applied::Refused(_) if execution.withdrawal() == Some(Status::Skipped) => {
                execution.end_withdrawal();
                self.set(&mut execution, Status::Skipped);
            },
            Applied::Refused(why) => self.fail(&mut execution, why),
            Applied::Unknown => {
                self.tracker
                    .timers
                    .insert((self.context.now + RETRY_AFTER, key.clone()));
                return Ok(());
            },
        }
        self.review(key)
    }

    pub(super) fn fail(&mut self, execution: &mut Execution, mut why: String) {
        if execution.status == Status::Reverting {
            execution.before = None;
            execution.end_withdrawal();
            why = format!("cannot roll back: {why}");
        }
        self.end_with(execution, Status::Failed, why);
    }

    fn standing(
        &self,
        action: &Action,
        device: &ClientId,
        record: &DeviceRecord,
    ) -> Read<Standing> {
        Ok(match action {
            Action::Configuration(name, version) => {
                self.configured(name, *version, device, record)?
            },
            Action::Shadow(kind, patch) => {
                let held = Held::of(&self.context.store.shadow(device, kind)?);
                // No delta tells a device what is gone, so it need not report that.
                let values = merged(&Members::default(), patch);
                Standing {
                    missing: (!holds(&held.desired, patch)).then(|| desire(kind, patch)),
                    confirmed: Ok(holds(&held.reported, &values)),
                    is_shadow_behind: false,
                }
            },
            Action::Edit(patch) => match record.attributes.patched(&bytes(patch)) {
                Err(error) => Standing::failed(error.to_string()),
                Ok(after) => Standing {
                    missing: (after != record.attributes)
                        .then(|| Effect::Edit(bytes(patch), record.revision)),
                    confirmed: Ok(true),
                    is_shadow_behind: false,
                },
            },
            Action::Job { .. } | Action::Command(_) | Action::RenewCertificate => {
                Standing::failed("the action changes no stored state")
            },
        })
    }

    /// The rollout only chooses the version. The shadow is written by whoever delivers all configurations.
    fn configured(
        &self,
        name: &Name,
        version: Version,
        device: &ClientId,
        record: &DeviceRecord,
    ) -> Read<Standing> {
        let (plan, said) = (self.context.plan, &record.attributes);
        let one = match plan.stageable(said, name) {
            Ok(one) if one.versions.contains_key(&version) => one,
            Ok(_) => {
                return Ok(Standing::failed(format!(
                    "`{name}` has no version {version} any more"
                )));
            },
            Err(why) => return Ok(Standing::failed(why)),
        };
        if staged::version(said, name, one) != version {
            let patch =
                json!({ "attributes": { staged::STAGED: staged::with(said, name, one, version) } });
            return Ok(Standing {
                missing: Some(Effect::Edit(patch.to_string().into(), record.revision)),
                confirmed: Ok(false),
                is_shadow_behind: false,
            });
        }
        let (wanted, carrier) = match (plan.wanted(said), &plan.terms().shadow) {
            (Ok(Some(wanted)), Some(carrier)) => (wanted, ShadowKind::Named(carrier.clone())),
            (Err(misfit), _) => return Ok(Standing::failed(misfit.to_string())),
            (Ok(_), _) => return Ok(Standing::failed("`configurations.shadow` is off")),
        };
        let shadow = self.context.store.shadow(device, &carrier)?;
        let held = Held::of(&shadow);
        let step = step(&held, &wanted);
        let is_shadow_behind = matches!(step, Step::Tell(..));
        let confirmed = match step {
            Step::Nothing if held.running() == held.label() => Ok(true),
            Step::Nothing => config_failure::reason(&shadow)
                .map_or(Ok(false), |why| Err(why.chars().take(REASON_MAX).collect())),
            Step::Tell(..) => Ok(false),
            Step::LeaveAlone => {
                Err("another client created the device's configuration shadow".into())
            },
        };
        Ok(Standing {
            missing: None,
            confirmed,
            is_shadow_behind,
        })
    }
}

/// The action that leads back.
fn undo(action: &Action, execution: &Execution) -> Option<Action> {
    let before = execution.before.as_deref()?;
    match action {
        Action::Configuration(name, _) => {
            Some(Action::Configuration(name.clone(), before.parse().ok()?))
        },
        Action::Shadow(kind, _) => Some(Action::Shadow(kind.clone(), members(before).ok()?)),
        Action::Edit(_) => Some(Action::Edit(members(before).ok()?)),
        Action::Job { .. } | Action::Command(_) | Action::RenewCertificate => None,
    }
}

pub(super) fn desire(shadow: &ShadowKind, patch: &Members) -> Effect {
    let desired = Json::Object(patch.clone()).to_text();
    Effect::Shadow(
        shadow.clone(),
        format!(r#"{{"state":{{"desired":{desired}}}}}"#).into(),
    )
}

fn bytes(patch: &Members) -> Bytes {
    Json::Object(patch.clone()).to_text().into()
}

/// The patch that makes these attributes of none.
fn as_patch(said: &Attributes) -> Members {
    let Attributes {
        device_type,
        site,
        region,
        groups,
        tags,
        free,
        location,
        maintenance,
        derived: _,
        unversioned: _,
    } = said;
    let patch = json!({ "type": device_type, "site": site, "region": region, "groups": groups, "tags": tags, "attributes": free,
        "location": location, "maintenance": maintenance });
    members(&patch.to_string()).unwrap_or_default()
}
