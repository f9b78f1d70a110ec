//! Rollouts that edit device records. They can move any device into a scope or a group.

use super::{
    EscalationError,
    catalog_changes::{names, rollout_record_patch, specs_before_and_after},
};
use crate::{
    access::Permissions,
    catalog::{Change, Verb},
    resource::Catalog,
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
        if matches!(
            operation,
            RolloutOperation::Pause | RolloutOperation::Abort(_)
        ) {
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
        let is_rollback = operation_of(change) == Some(RolloutOperation::RollBack);
        let spec = if is_rollback { before } else { after };
        let is_protected = rollout_record_patch(&spec).is_some_and(|patch| {
            let mut fields = ["groups", "type", "attributes"].into_iter();
            fields.any(|field| patch.get(field).is_some())
        });
        if !is_protected {
            return Ok(());
        }
        self.check_takeover(
            None,
            "with `devices.protect_shadows`, a rollout that edits groups, type or attributes",
        )
    }
}

const fn operation_of(change: &Change) -> Option<RolloutOperation> {
    if let Verb::ControlRollout(control) = &change.verb {
        Some(control.operation)
    } else {
        None
    }
}
