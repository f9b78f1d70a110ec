//! Rollouts that edit device records. They can move any device into a scope or a group.

use super::{
    EscalationError, Grant,
    catalog_changes::{names, rollout_record_patch, specs_before_and_after, unsaved_resource},
};
use crate::{
    access::Permissions,
    catalog::{Change, Verb},
    ids::Name,
    json::{Json, JsonObject},
    query::{Query, QueryableDevice},
    resource::{Catalog, Kind, Spec},
    rollouts::{self, Action, RolloutOperation, execution::Execution},
};

impl Permissions {
    pub(super) fn check_rollout_control(
        &self,
        catalog: &Catalog,
        change: &Change,
    ) -> Result<(), EscalationError> {
        let stored = specs_before_and_after(catalog, change).0;
        let Some((operation, patch)) = operation_of(change).zip(rollout_record_patch(&stored))
        else {
            return Ok(());
        };
        if only_stops(operation) {
            return Ok(());
        }

        let name = &change.name;
        let mut scopes = self.protected_scopes();
        if scopes.any(|(_, scope)| scope.depends_on_patch(patch)) {
            return Err(EscalationError(format!(
                "the rollout `{name}` could move devices into your device scope, so you can only pause or abort it: ask a user without a device scope"
            )));
        }
        if operation != RolloutOperation::RollBack {
            return Ok(());
        }

        let policies: Vec<_> = names(patch, "groups")
            .iter()
            .flat_map(|group| catalog.policies_of_group(group))
            .collect();
        self.require(
            &Self::for_removing_policies(catalog, &policies),
            &format!("rolling back `{name}`, whose group has a Deny statement,"),
        )
    }

    pub(super) fn check_protected_rollout(
        &self,
        catalog: &Catalog,
        change: &Change,
    ) -> Result<(), EscalationError> {
        let Some(spec) = enabled_spec(catalog, change) else {
            return Ok(());
        };
        let action = spec.get("action").and_then(Json::as_object);
        let writes_shadows = action.is_some_and(|action| action.get("shadow").is_some());
        let patch = rollout_record_patch(&spec);
        if writes_shadows || patch.is_some_and(edits_protected_field) {
            self.check_takeover(
                None,
                "with `devices.protect_shadows`, a rollout that changes shadows, groups, type or attributes",
            )?;
        }

        let Some(patch) = patch else { return Ok(()) };
        let mut edits = pending_edits(catalog);
        edits.retain(|edit| edit.name != change.name);
        let action = "with `devices.protect_shadows`, editing groups, type or attributes";
        let scopes: Vec<_> = self.protected_scopes().map(|(_, scope)| scope).collect();
        check_edits(
            reachable(edits, |edit| edit.targets.depends_on_patch(patch)),
            "a device",
            &self.check_takeover(None, action),
            &scopes,
        )
    }

    pub(super) fn check_edits_at_edge_site(
        &self,
        catalog: &Catalog,
        change: &Change,
    ) -> Result<(), EscalationError> {
        if stores_edit_of_later_matches(catalog, change) {
            return Err(EscalationError(format!(
                "with `devices.protect_shadows`, the rollout `{}` cannot edit devices that match later, because the cloud does not know an edge site's rollouts and cannot check who adds targets: create it in the cloud, list the `devices`, or remove `continuous`, `draft` and `schedule.start`",
                change.name
            )));
        }

        let action = "with `devices.protect_shadows`, at an edge site, changing a rollout that edits devices, or its targets,";
        let Err(error) = self.check_takeover(None, action) else {
            return Ok(());
        };

        let has_edits = if change.kind == Kind::Rollout {
            enabled_spec(catalog, change).is_some_and(|spec| rollout_record_patch(&spec).is_some())
        } else {
            !retargeted_edits(catalog, change).is_empty()
        };
        if has_edits { Err(error) } else { Ok(()) }
    }

    pub(super) fn check_protected_heartbeat(
        &self,
        catalog: &Catalog,
        before: QueryableDevice<'_>,
        after: QueryableDevice<'_>,
        executions: &[Execution],
    ) -> Result<(), EscalationError> {
        let now = after.record.since;
        let finished: Vec<_> = executions
            .iter()
            .filter(|execution| execution.is_final_for(before.record, now))
            .filter_map(|execution| execution.key.rollout())
            .collect();

        let result = self.check_protected_record(catalog, Some(before), after, &finished);
        result.map_err(|error| {
            EscalationError(format!(
                "the heartbeat would bring `{}` online: {error}",
                after.id
            ))
        })
    }

    /// Checks a write of a record. It can also make its device a target of a rollout that edits the record further.
    pub(super) fn check_protected_record(
        &self,
        catalog: &Catalog,
        before: Option<QueryableDevice<'_>>,
        after: QueryableDevice<'_>,
        finished: &[u64],
    ) -> Result<(), EscalationError> {
        let mut takeover = Ok(());
        if let Some(before) = before {
            self.check_scope_entry(before, after)?;
            takeover = self.check(catalog, Grant::ProtectedDevice(before));
            let [old, new] = [before, after].map(|device| &device.record.attributes);
            if old.groups != new.groups
                || old.device_type != new.device_type
                || old.free_form != new.free_form
            {
                takeover.clone()?;
            }
        }

        let matched_before = |query: &Query| before.is_some_and(|before| query.matches(&before));
        let scopes = self.protected_scopes().map(|(_, scope)| scope);
        let other_scopes: Vec<_> = scopes.filter(|scope| !matched_before(scope)).collect();
        if takeover.is_ok() && other_scopes.is_empty() {
            return Ok(());
        }

        let mut edits = pending_edits(catalog);
        edits.retain(|edit| !matched_before(&edit.targets) && !finished.contains(&edit.id));
        // The terms on state can become true without another edit, for example when the device connects.
        let is_triggered = |Edit { targets, .. }: &Edit| {
            targets.matches(&after)
                || targets.may_match_later(after)
                    && !before.is_some_and(|before| targets.may_match_later(before))
        };
        let device = format!("`{}`", after.id);
        check_edits(
            reachable(edits, is_triggered),
            &device,
            &takeover,
            &other_scopes,
        )
    }

    /// Checks a change of a group or a site, which the targets of a rollout can read.
    pub(super) fn check_protected_targets(
        &self,
        catalog: &Catalog,
        change: &Change,
    ) -> Result<(), EscalationError> {
        let action = "with `devices.protect_shadows`, changing the targets of a rollout that edits groups, type or attributes";
        let Err(error) = self.check_takeover(None, action) else {
            return Ok(());
        };

        let edits = retargeted_edits(catalog, change);
        if edits.iter().any(|edit| edits_protected_field(&edit.patch)) {
            return Err(error);
        }
        Ok(())
    }
}

/// A rollout that will edit the records that start to match a query.
struct Edit {
    id: u64,
    name: Name,
    targets: Query,
    patch: JsonObject,
}

/// Returns the spec that a change stores or advances. `None` if it only stops the rollout.
fn enabled_spec(catalog: &Catalog, change: &Change) -> Option<JsonObject> {
    let (before, after) = specs_before_and_after(catalog, change);
    match operation_of(change) {
        Some(operation) if only_stops(operation) => None,
        Some(_) => Some(before),
        None => Some(after),
    }
}

fn stores_edit_of_later_matches(catalog: &Catalog, change: &Change) -> bool {
    if change.kind != Kind::Rollout || operation_of(change).is_some() {
        return false;
    }
    let spec = specs_before_and_after(catalog, change).1;
    rollouts::spec::read(catalog, &Spec::new(&spec))
        .is_ok_and(|rollout| rollout.edits_later_matches())
}

fn pending_edits(catalog: &Catalog) -> Vec<Edit> {
    let rollouts = catalog.list(Kind::Rollout, None);
    let rollouts = rollouts.filter(|(_, resource)| resource.spec.contains("\"edit\""));
    let edits = rollouts.filter_map(|(name, resource)| {
        let rollout = catalog.parse_rollout(name, resource)?;
        let accepts_targets = rollout.is_continuous() || !rollout.status.state.has_started();
        let (Action::Edit(patch), true) = (rollout.definition.action, accepts_targets) else {
            return None;
        };
        Some(Edit {
            id: rollout.status.id,
            name: rollout.name,
            targets: rollout.selector?,
            patch,
        })
    });
    edits.collect()
}

/// Returns the edits whose targets a change of a group or a site can alter.
fn retargeted_edits(catalog: &Catalog, change: &Change) -> Vec<Edit> {
    let spec = specs_before_and_after(catalog, change).1;
    let mut changed = catalog.clone();
    let resource = (change.verb != Verb::Delete).then(|| unsaved_resource(spec));
    changed.put(change.kind, &change.name, resource);

    let stored = pending_edits(catalog);
    let is_changed = |edit: &Edit| {
        !stored
            .iter()
            .any(|old| old.name == edit.name && old.targets == edit.targets)
    };
    reachable(pending_edits(&changed), is_changed)
}

/// Returns the triggered edits, and those whose targets they can change in turn.
fn reachable(edits: Vec<Edit>, is_triggered: impl Fn(&Edit) -> bool) -> Vec<Edit> {
    let (mut queue, mut others): (Vec<_>, Vec<_>) = edits.into_iter().partition(is_triggered);
    let mut reached = Vec::new();
    while let Some(edit) = queue.pop() {
        queue.extend(others.extract_if(.., |other| other.targets.depends_on_patch(&edit.patch)));
        reached.push(edit);
    }
    reached
}

/// Checks the rollouts that a caller triggers. `takeover` is whether it may edit the protected fields itself.
fn check_edits(
    edits: Vec<Edit>,
    device: &str,
    takeover: &Result<(), EscalationError>,
    scopes: &[&Query],
) -> Result<(), EscalationError> {
    for Edit { name, patch, .. } in edits {
        let widens_scope = scopes.iter().any(|scope| scope.depends_on_patch(&patch));
        let cause = match takeover {
            Err(error) if edits_protected_field(&patch) => error.0.as_str(),
            _ if widens_scope => {
                "that could move it into your device scope: ask a user without a device scope"
            },
            _ => continue,
        };
        return Err(EscalationError(format!(
            "the change could make {device} a target of the rollout `{name}`, and {cause}"
        )));
    }
    Ok(())
}

fn edits_protected_field(patch: &JsonObject) -> bool {
    let mut fields = ["groups", "type", "attributes"].into_iter();
    fields.any(|field| patch.get(field).is_some())
}

const fn only_stops(operation: RolloutOperation) -> bool {
    matches!(
        operation,
        RolloutOperation::Pause | RolloutOperation::Abort(_)
    )
}

const fn operation_of(change: &Change) -> Option<RolloutOperation> {
    if let Verb::ControlRollout(control) = &change.verb {
        Some(control.operation)
    } else {
        None
    }
}
