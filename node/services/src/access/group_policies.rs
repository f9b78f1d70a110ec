//! Checks the group policies that a shared certificate gets by connecting as a member.

use umbel_actors::Filter;
use umbel_core::{
    catalog::Change,
    device::Attributes,
    escalation::{EscalationError, Grant, PolicyRecipients},
    ids::Name,
    query::{Query, QueryableDevice},
};

use super::{Grantor, Scope, policy_changes::SCAN_PAGE_SIZE, scope::query_subject};
use crate::catalog::Refused;

impl Grantor<'_> {
    pub(super) fn check_regrouping(
        self,
        before: QueryableDevice<'_>,
        after: QueryableDevice<'_>,
    ) -> Result<(), EscalationError> {
        let issuer = &self.services.issuer;
        let shared = issuer.shared_certificates();
        let Some(shared) = shared.filter(|_| issuer.accepts_shared_certificate(after.record))
        else {
            return Ok(());
        };

        // A new type can make the existing groups available to a profile's certificate.
        let old_attributes = if issuer.accepts_shared_certificate(before.record) {
            &before.record.attributes
        } else {
            &Attributes::default()
        };
        let catalog = &self.services.catalog;
        if catalog.read(|catalog| {
            shared.gain_from_regrouping(catalog, old_attributes, &after.record.attributes)
        }) {
            self.check(Grant::SharedGroupPolicy(Some(after)))?;
        }
        Ok(())
    }

    pub(super) async fn check_group_policies(self, change: &Change) -> Result<(), Refused> {
        let result_for_fleet = self.check(Grant::SharedGroupPolicy(None));
        let shared = self.services.issuer.shared_certificates();
        let Some(shared) = shared.filter(|_| result_for_fleet.is_err()) else {
            return Ok(());
        };

        let catalog = &self.services.catalog;
        match catalog.read(|catalog| shared.recipients_of(catalog, change)) {
            None => {},
            Some(PolicyRecipients::AnyDevice) => result_for_fleet?,
            Some(PolicyRecipients::MembersOf(groups)) => {
                for group in &groups {
                    self.check_members(group).await?;
                }
            },
        }
        Ok(())
    }

    async fn check_members(self, group: &Name) -> Result<(), Refused> {
        let services = self.services;
        // The query only shortens the scan: it ignores case, but group names do not.
        let filter = Filter {
            query: Query::parse(&format!("group:\"{group}\" AND NOT state:never")).ok(),
            ..Filter::default()
        };

        let mut after = None;
        loop {
            let page = services
                .devices
                .list(&Scope::UNRESTRICTED, filter.clone(), after, SCAN_PAGE_SIZE)
                .await
                .map_err(|error| {
                    tracing::warn!(?error, %group, "cannot list the devices of a group");
                    Refused::Busy("cannot list the devices of this group; try again")
                })?;
            for device in &page.devices {
                if device.record.attributes.groups.contains(group)
                    && services.issuer.accepts_shared_certificate(&device.record)
                {
                    self.check(Grant::SharedGroupPolicy(Some(query_subject(device))))?;
                }
            }
            if page.next.is_none() {
                return Ok(());
            }
            after = page.next;
        }
    }
}
