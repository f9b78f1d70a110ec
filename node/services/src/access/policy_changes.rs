//! Checks changes of policies whose holders the catalog does not record: the apps of the node
//! configuration, and shared certificates. These clients choose their own ID.

use umbel_core::{
    access::Permissions,
    catalog::{Catalog, Change, Conditions, Kind, Verb},
    certificates::{Filter, Status},
    escalation::{Grant, PolicyEdit},
    ids::Name,
    policy::{DEFAULT_APP_POLICY, DEFAULT_DEVICE_POLICY},
};

use super::{Grantor, Scope};
use crate::catalog::Refused;

pub(super) const SCAN_PAGE_SIZE: usize = 1_000;

impl Grantor<'_> {
    /// Checks any change of the catalog.
    pub(crate) async fn check_change(self, change: &Change) -> Result<(), Refused> {
        self.check(Grant::Change(change))?;
        self.check_shadow_queries(change)?;
        if matches!(change.kind, Kind::Rollout | Kind::Group | Kind::Site) {
            self.check_protected_rollouts(change).await?;
        }
        if change.kind == Kind::Policy && !self.permissions.covers(&Permissions::fleet_wide()) {
            Box::pin(self.check_policy_holders(change)).await?;
        } else if matches!(change.kind, Kind::Group | Kind::Rollout) {
            Box::pin(self.check_group_policies(change, &|device| {
                self.check(Grant::SharedGroupPolicy(device))
            }))
            .await?;
        }
        Ok(())
    }

    /// Checks the deletion of an unattached policy. It grants access only if a built-in policy replaces it.
    pub async fn check_policy_deletion(self, policy: &Name) -> Result<(), Refused> {
        if ![DEFAULT_APP_POLICY, DEFAULT_DEVICE_POLICY].contains(&policy.as_str()) {
            return Ok(());
        }
        let change = Change {
            kind: Kind::Policy,
            name: policy.clone(),
            verb: Verb::Delete,
            conditions: Conditions::default(),
            caller: String::new(),
        };
        self.check_change(&change).await
    }

    /// Also scans for a new policy, because a forced deletion leaves its name attached.
    async fn check_policy_holders(self, change: &Change) -> Result<(), Refused> {
        let services = self.services;
        let policy = &change.name;
        let catalog = services.catalog.read(Catalog::clone);
        if services.identity.is_policy_of_configured_app(policy) {
            let edit = PolicyEdit::of_change_without_default(&catalog, change);
            self.check(Grant::SharedPolicy(&edit))?;
        }
        if self.shared_certificates().is_none() {
            return Ok(());
        }

        let edit = PolicyEdit::of_change(&catalog, change);
        let result = self.check(Grant::SharedPolicy(&edit));
        if result.is_ok() && !edit.adds_client_ids() {
            return Ok(());
        }
        // A shared certificate also gets the policies of the device that it connects as.
        if policy.as_str() == DEFAULT_DEVICE_POLICY {
            result.clone()?;
        }
        let adds_client_ids = edit.adds_client_ids();
        Box::pin(self.check_group_policies(change, &|device| {
            result.clone()?;
            if adds_client_ids {
                self.check(Grant::SharedGroupPolicy(device))?;
            }
            Ok(())
        }))
        .await?;

        let filter = Filter {
            policy: Some(policy.clone()),
            ..Filter::default()
        };
        let mut after = None;
        loop {
            let page = services
                .certificates
                .list(&Scope::UNRESTRICTED, filter.clone(), after, SCAN_PAGE_SIZE)
                .await
                .map_err(|error| {
                    tracing::warn!(%error, %policy, "cannot list the certificates of a policy");
                    Refused::Busy("cannot list the certificates that have this policy; try again")
                })?;
            for certificate in &page.certificates {
                if certificate.status != Status::Revoked && self.may_be_shared(certificate) {
                    self.check(Grant::SharedCertificate(&edit, certificate))?;
                }
            }
            if page.next.is_none() {
                return Ok(());
            }
            after = page.next;
        }
    }
}
