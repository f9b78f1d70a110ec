//! Rollouts that edit device records. They can move any device into a scope or a group.

use super::{
    EscalationError, Grant,
    catalog_changes::{names, rollout_record_patch, specs_before_and_after},
};
use crate::{
    access::Permissions,
    catalog::{Change, Verb},
    json::{Json, JsonObject},
    query::QueryableDevice,
    resource::{Catalog, Kind},
    rollouts::RolloutOperation,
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
        let (before, after) = specs_before_and_after(catalog, change);
        let spec = match operation_of(change) {
            Some(operation) if only_stops(operation) => return Ok(()),
            Some(_) => before,
            None => after,
        };
        let action = spec.get("action").and_then(Json::as_object);
        let writes_shadows = action.is_some_and(|action| action.get("shadow").is_some());
        if !writes_shadows && !edits_protected_field(&spec) {
            return Ok(());
        }
        self.check_takeover(
            None,
            "with `devices.protect_shadows`, a rollout that changes shadows, groups, type or attributes",
        )
    }

    /// Checks a write of a record. It can also make its device a target of a rollout that edits a protected field.
    pub(super) fn check_protected_record(
        &self,
        catalog: &Catalog,
        before: QueryableDevice<'_>,
        after: QueryableDevice<'_>,
    ) -> Result<(), EscalationError> {
        let Err(error) = self.check(catalog, Grant::ProtectedDevice(before)) else {
            return Ok(());
        };
        let [old, new] = [before, after].map(|device| &device.record.attributes);
        if old.groups != new.groups
            || old.device_type != new.device_type
            || old.free_form != new.free_form
        {
            return Err(error);
        }

        let mut rollouts = catalog.list(Kind::Rollout, None).filter(|(_, resource)| {
            resource.spec.contains("\"edit\"") && edits_protected_field(&resource.fields())
        });
        let triggered = rollouts.find(|(name, resource)| {
            let rollout = catalog.parse_rollout(name, resource);
            rollout
                .filter(|rollout| rollout.status.ended_at.is_none())
                .and_then(|rollout| rollout.definition.targets.selector(catalog))
                .is_some_and(|targets| targets.matches(&after) && !targets.matches(&before))
        });
        triggered.map_or(Ok(()), |(name, _)| {
            Err(EscalationError(format!(
                "the change would make `{}` a target of the rollout `{name}`, and {error}",
                after.id
            )))
        })
    }
}

fn edits_protected_field(rollout: &JsonObject) -> bool {
    rollout_record_patch(rollout).is_some_and(|patch| {
        let mut fields = ["groups", "type", "attributes"].into_iter();
        fields.any(|field| patch.get(field).is_some())
    })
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
