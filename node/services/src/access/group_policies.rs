//! Checks the group policies that a shared certificate gets by connecting as a member.

use std::collections::BTreeMap;

use umbel_actors::Filter;
use umbel_core::{
    catalog::{Catalog, Change},
    device::DeviceRecord,
    escalation::{EscalationError, Grant, GroupChange, GroupMember},
    query::{Query, QueryableDevice},
};

use super::{Grantor, Scope, policy_changes::SCAN_PAGE_SIZE, scope::query_subject};
use crate::{catalog::Refused, error::ServiceError};

/// Decides whether the caller may give a shared certificate more access as a device. `None` stands for any device.
type DeviceCheck<'a> =
    dyn Fn(Option<QueryableDevice<'_>>) -> Result<(), EscalationError> + Sync + 'a;

impl Grantor<'_> {
    pub(super) async fn check_regrouping(
        self,
        before: QueryableDevice<'_>,
        after: QueryableDevice<'_>,
    ) -> Result<(), ServiceError> {
        let Some(mut shared) = self.shared_certificates() else {
            return Ok(());
        };
        let [old_member, new_member] = [before, after].map(|device| self.member(device.record));
        let result = self.check(Grant::SharedGroupPolicy(Some(after)));
        if result.is_ok() || old_member == new_member {
            return Ok(());
        }

        let catalog = self.services.catalog.read(Catalog::clone);
        if !shared.gain_from_regrouping(&catalog, &old_member, &new_member) {
            return Ok(());
        }
        self.read_records(&catalog, &mut shared).await?;
        if shared.gain_from_regrouping(&catalog, &old_member, &new_member) {
            result?;
        }
        Ok(())
    }

    /// Calls `check` for each device in service through which a shared certificate gains access.
    pub(super) async fn check_group_policies(
        self,
        change: &Change,
        check: &DeviceCheck<'_>,
    ) -> Result<(), Refused> {
        let Some(mut shared) = self.shared_certificates().filter(|_| check(None).is_err()) else {
            return Ok(());
        };

        let catalog = self.services.catalog.read(Catalog::clone);
        let change = GroupChange::new(&catalog, change);
        let groups = shared.groups_to_check(&change);
        if groups.is_empty() && !shared.gain_from_rollouts(&change, &groups) {
            return Ok(());
        }

        let read = self.read_records(&catalog, &mut shared).await;
        read.map_err(|error| {
            tracing::warn!(%error, "cannot read the shared certificates");
            Refused::Busy("cannot read the shared certificates; try again")
        })?;
        if shared.gain_from_rollouts(&change, &groups) {
            let Some((targets, patch)) = change.rollout_edit() else {
                return Ok(check(None)?);
            };
            let mut gains = BTreeMap::new();
            self.visit_devices_in_service(targets, |device| {
                let mut edited = device.record.clone();
                let Ok(attributes) = edited.attributes.patched(&patch) else {
                    return Ok(());
                };
                edited.attributes = attributes;
                let has_gain = gains
                    .entry([device.record, &edited].map(|record| self.member(record)))
                    .or_insert_with_key(|[old, new]| {
                        shared.gain_from_regrouping(&catalog, old, new)
                    });
                if *has_gain {
                    check(Some(device))
                } else {
                    Ok(())
                }
            })
            .await?;
        }

        let mut gains = BTreeMap::new();
        for group in &groups {
            // The query only shortens the scan: it ignores case, but group names do not.
            let members = Query::parse(&format!("group:\"{group}\""));
            let members = members.map_err(|error| Refused::Internal(error.to_string()))?;
            self.visit_devices_in_service(members, |device| {
                let has_gain = device.record.attributes.groups.contains(group)
                    && *gains
                        .entry(self.member(device.record))
                        .or_insert_with_key(|member| shared.gain_from_change(&change, member));
                if has_gain {
                    check(Some(device))
                } else {
                    Ok(())
                }
            })
            .await?;
        }
        Ok(())
    }

    fn member(self, record: &DeviceRecord) -> GroupMember {
        let profiles = self.services.fleet.local().profiles();
        let has_shared_profile = profiles
            .iter()
            .any(|profile| profile.shared_names().next().is_some() && profile.may_claim(record));
        GroupMember {
            groups: record.attributes.groups.clone(),
            has_shared_profile,
        }
    }

    async fn visit_devices_in_service(
        self,
        query: Query,
        mut visit: impl FnMut(QueryableDevice<'_>) -> Result<(), EscalationError>,
    ) -> Result<(), Refused> {
        let protects_all = self.protects_all_devices().await?;
        let in_service = Query::parse("NOT state:never OR last_seen:*").expect("a valid query");
        let filter = Filter {
            query: Some(if protects_all {
                query
            } else {
                query.and(&in_service)
            }),
            ..Filter::default()
        };

        let mut after = None;
        loop {
            let page = self
                .services
                .devices
                .list(&Scope::UNRESTRICTED, filter.clone(), after, SCAN_PAGE_SIZE)
                .await
                .map_err(|error| {
                    tracing::warn!(?error, "cannot list the devices that a change affects");
                    Refused::Busy("cannot list the devices that this change affects; try again")
                })?;
            for device in &page.devices {
                let record = &device.record.assumed_in_service();
                visit(QueryableDevice {
                    record,
                    ..query_subject(device)
                })?;
            }
            if page.next.is_none() {
                return Ok(());
            }
            after = page.next;
        }
    }
}
