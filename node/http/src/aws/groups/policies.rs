//! Thing groups as targets of policies.

use std::collections::BTreeSet;

use axum::{
    Extension,
    response::{IntoResponse, Response},
};
use serde_json::json;
use umbel_core::{
    access::{Area, Verb},
    catalog::{self, ChangeError},
    groups::Group,
    ids::Name,
    policy::NO_PERMISSIONS_POLICY,
};
use umbel_services::catalog::{Refused, writes::set_group_policies};

use crate::{
    audit::Change,
    aws::{
        call::Call,
        catalog::{GROUPS, read},
        error::AwsError,
        wire::json_response,
    },
    json::to_fields,
};

/// Maximum attempts under concurrent modification.
const ATTEMPTS: usize = 3;

/// The group that an ARN names, if it names one.
pub(crate) fn target(arn: &str) -> Option<&str> {
    arn.split_once(":thinggroup/").map(|(_, name)| name)
}

/// Attaches a policy to a group, or detaches it.
pub(crate) async fn set(
    call: &Call,
    group: &str,
    policy: &Name,
    is_attached: bool,
) -> Result<Response, AwsError> {
    GROUPS.authorize(call, Verb::Write)?;
    let reason = "this group can contain any device: use credentials without a device scope";
    let scope = call
        .authorize(Verb::Write, Area::Certificates)?
        .require_fleet(reason)?;

    let mut attempts = 0;
    loop {
        let (name, current) = GROUPS.require(call, group)?;
        let before = Group::from_resource(&current).policies;
        let other_policies = before
            .iter()
            .filter(|attached| *attached != policy && attached.as_str() != NO_PERMISSIONS_POLICY);
        let after: BTreeSet<_> = other_policies
            .chain(is_attached.then_some(policy))
            .collect();

        attempts += 1;
        let update = set_group_policies(
            &call.services,
            &call.principal,
            scope,
            &name,
            &after,
            current.revision,
        );
        let change = match update.await {
            Err(Refused::Rejected(ChangeError::Condition { .. })) if attempts < ATTEMPTS => {
                continue;
            },
            Err(reason) => return Err(GROUPS.map_error(call, reason)),
            Ok(revision) if revision == current.revision => Change::Nothing,
            Ok(_) => Change::replaced(
                Some(&to_fields(&json!({ "policies": before }))),
                &to_fields(&json!({ "policies": after, "group": name })),
            ),
        };
        return Ok((Extension(change), json_response(json!({}))).into_response());
    }
}

/// The policies of a group, with those that it inherits if `is_recursive`.
pub(crate) fn attached_to_group(
    call: &Call,
    group: &str,
    is_recursive: bool,
) -> Result<Vec<Name>, AwsError> {
    GROUPS.authorize(call, Verb::Read)?;
    let (name, group) = GROUPS.require(call, group)?;
    let mut policies = Group::from_resource(&group).policies;
    if is_recursive {
        let inherited = read(call, |catalog| catalog.policies_of_group(&name));
        policies = BTreeSet::from_iter(inherited).into_iter().collect();
    }
    policies.retain(|policy| policy.as_str() != NO_PERMISSIONS_POLICY);
    Ok(policies)
}

/// Returns the ARNs of the groups that have a policy, if the caller may read groups.
pub(crate) fn group_arns_with_policy(call: &Call, policy: &Name) -> Vec<String> {
    if GROUPS.authorize(call, Verb::Read).is_err()
        || !read(call, catalog::Catalog::has_group_policies)
    {
        return Vec::new();
    }
    let groups = GROUPS.all(call).into_iter();
    let matching_groups =
        groups.filter(|(_, group)| Group::from_resource(group).policies.contains(policy));
    matching_groups
        .map(|(name, _)| GROUPS.arn(call, &name))
        .collect()
}
