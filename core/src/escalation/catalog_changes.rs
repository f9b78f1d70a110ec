//! The permissions that a change of the catalog grants.

use super::client_ids;
use crate::{
    access::end_user::is_end_user_role,
    access::{
        Area, Permissions, ROLES_MAX,
        Verb::{Read, Write},
    },
    catalog::{Change, Verb, requested_spec, user_spec_of},
    groups::Group,
    ids::Name,
    json::{Json, JsonObject, members},
    policy::{
        DEFAULT_DEVICE_POLICY, Holder, PolicyOperation, Variable, Versions, built_in,
        spec::DEFAULT_APP_POLICY,
    },
    provisioning::TemplateSpec as Template,
    resource::{Catalog, Kind, Resource, Spec},
    rules::Rule,
    time::Timestamp,
    users::token,
};

impl Permissions {
    /// The permissions that a change grants or withdraws: those of the resource before and after it.
    pub fn granted_by(catalog: &Catalog, change: &Change) -> Self {
        let (before, after) = specs_before_and_after(catalog, change);
        let mut permissions = client_ids::granted_to_apps(catalog, change);
        // Only a forced deletion can take a policy away from its holders.
        if change.kind != Kind::Policy || change.verb != Verb::Delete || change.conditions.is_forced
        {
            let removal = Change {
                verb: Verb::Delete,
                ..change.clone()
            };
            permissions = permissions.union(granted_by_spec(catalog, &removal, &before));
            if change.kind != Kind::User || !only_disables(&before, &after) {
                permissions = permissions.union(granted_by_spec(catalog, change, &after));
            }
        }

        let mut removed_policies = Vec::new();
        if change.kind == Kind::Policy {
            removed_policies.push(change.name.clone());
        } else if matches!(change.kind, Kind::Group | Kind::Role) {
            let remaining_policies = policies_in(catalog, &after);
            removed_policies = policies_in(catalog, &before);
            removed_policies.retain(|policy| !remaining_policies.contains(policy));
        }
        permissions.union(Self::for_removing_policies(catalog, &removed_policies))
    }
}

fn only_disables(before: &JsonObject, after: &JsonObject) -> bool {
    let mut disabled = before.clone();
    disabled.insert("disabled", Json::Bool(true));
    disabled == *after
}

/// The policies that the spec of a group or a role names or inherits.
fn policies_in(catalog: &Catalog, spec: &JsonObject) -> Vec<Name> {
    let mut policies = [names(spec, "policies"), names(spec, "policy")].concat();
    for parent in names(spec, "parent") {
        policies.extend(catalog.policies_of_group(&parent));
    }
    policies
}

/// A rollout that replaces the groups of its devices can take them out of any group.
fn granted_by_regrouping(catalog: &Catalog, rollout: &JsonObject) -> Permissions {
    let Some(edit) = rollout_record_patch(rollout).filter(|edit| edit.get("groups").is_some())
    else {
        return Permissions::none();
    };
    let groups = catalog.list(Kind::Group, None);
    let all_policies: Vec<_> = groups
        .flat_map(|(_, group)| Group::from_resource(group).policies)
        .collect();
    granted_by_groups(catalog, &names(edit, "groups"), Vec::new())
        .union(Permissions::for_removing_policies(catalog, &all_policies))
}

/// The spec before and after a change. A malformed spec counts as empty, because the catalog rejects it.
pub(super) fn specs_before_and_after(
    catalog: &Catalog,
    change: &Change,
) -> (JsonObject, JsonObject) {
    let stored = catalog.get(change.kind, &change.name);
    let before = stored.map(|stored| user_spec_of(change.kind, stored));

    let after = match &change.verb {
        Verb::Create(spec) | Verb::Replace(spec) | Verb::CreateFirst(spec) | Verb::Merge(spec) => {
            requested_spec(change, before.as_ref(), spec).unwrap_or_default()
        },
        Verb::EditVersions(PolicyOperation::Add { document, .. }) => {
            members(document).unwrap_or_default()
        },
        Verb::EditVersions(PolicyOperation::SetDefault(version_number)) => stored
            .and_then(|policy| {
                Versions::from_resource(policy)
                    .by_number
                    .remove(version_number)
            })
            .map_or_default(|version| version.document),
        Verb::Delete if change.kind == Kind::Policy && stored.is_some() => {
            built_in_policy(&change.name)
        },
        Verb::Delete | Verb::EditVersions(_) | Verb::ControlRollout(_) | Verb::Mirror(_) => {
            JsonObject::default()
        },
    };
    (before.unwrap_or_default(), after)
}

/// The document that applies while the catalog has no policy of this name.
pub(super) fn built_in_policy(name: &Name) -> JsonObject {
    let document = match name.as_str() {
        DEFAULT_APP_POLICY => built_in::APP,
        DEFAULT_DEVICE_POLICY => built_in::DEVICE,
        _ => return JsonObject::default(),
    };
    members(document).unwrap_or_default()
}

/// The patch that a rollout applies to device records.
pub(super) fn rollout_record_patch(rollout: &JsonObject) -> Option<&JsonObject> {
    rollout.get("action")?.as_object()?.get("edit")?.as_object()
}

fn granted_by_token(catalog: &Catalog, change: &Change, spec: &JsonObject) -> Permissions {
    let owner = spec.get("user").and_then(Json::as_str);
    let owner = owner.and_then(|name| Name::parse(name).ok());
    let owner = owner.and_then(|name| catalog.get(Kind::User, &name));
    let permissions = owner.map(|owner| granted_by_roles(catalog, change, &roles(&owner.fields())));
    let permissions = permissions.unwrap_or_default();

    let token_roles = roles(spec);
    let permissions = if token_roles.is_empty() {
        permissions
    } else {
        permissions.intersection(granted_by_roles(catalog, change, &token_roles))
    };
    with_device_scope(catalog, spec, permissions)
}

/// Unlike [`Permissions::from_roles`], includes a role whose device scope is unusable now. A change
/// of a group or a site can make that scope usable. That gives nothing away if the caller has the
/// role too, or removes it.
fn granted_by_roles(catalog: &Catalog, change: &Change, roles: &[Name]) -> Permissions {
    let own_roles = roles_of_caller(catalog, &change.caller).unwrap_or_default();
    let per_role = roles.iter().take(ROLES_MAX).filter_map(|name| {
        let is_for_end_users = catalog
            .get(Kind::Role, name)
            .is_some_and(|role| is_end_user_role(&role.fields()));
        if !is_for_end_users && (change.verb == Verb::Delete || own_roles.contains(name)) {
            return Some(Permissions::from_roles(catalog, std::slice::from_ref(name)));
        }
        Permissions::built_in(name.as_str()).or_else(|| {
            let role = catalog.get(Kind::Role, name)?;
            Some(granted_by_role(catalog, &role.fields()))
        })
    });
    per_role.fold(Permissions::none(), Permissions::union)
}

/// The roles that a user or a token holds without a further restriction.
fn roles_of_caller(catalog: &Catalog, caller: &str) -> Option<Vec<Name>> {
    let roles_of = |user: &Name| Some(roles(&catalog.get(Kind::User, user)?.fields()));
    let Some(name) = caller.strip_prefix("token:") else {
        return roles_of(&Name::parse(caller).ok()?);
    };

    let token = token::Token::from_resource(catalog.get(Kind::Token, &Name::parse(name).ok()?)?)?;
    let mut roles = roles_of(&token.user).filter(|_| token.devices.is_none())?;
    roles.retain(|role| token.roles.is_empty() || token.roles.contains(role));
    Some(roles)
}

fn granted_by_role(catalog: &Catalog, role: &JsonObject) -> Permissions {
    if is_end_user_role(role) {
        // The name of a user decides the scope, so it can be any device.
        return Permissions::granted_by_end_user_role(role);
    }
    with_device_scope(catalog, role, Permissions::listed_in_role(role))
}

/// Applies the device scope of a role or a token. A scope that cannot be expanded restricts nothing.
fn with_device_scope(
    catalog: &Catalog,
    spec: &JsonObject,
    permissions: Permissions,
) -> Permissions {
    let device_scope = spec.get("devices").and_then(Json::as_str);
    match device_scope.map(|device_scope| catalog.selector(device_scope)) {
        Some(Ok(device_scope)) => permissions.scoped_to(&device_scope),
        Some(Err(_)) | None => permissions,
    }
}

fn granted_by_spec(catalog: &Catalog, change: &Change, spec: &JsonObject) -> Permissions {
    match change.kind {
        Kind::Role => granted_by_role(catalog, spec).union(granted_by_mqtt_role(catalog, spec)),
        Kind::User => {
            let roles = roles(spec);
            let role_resources = roles
                .iter()
                .filter_map(|role| catalog.get(Kind::Role, role));
            let mqtt_permissions =
                role_resources.map(|role| granted_by_mqtt_role(catalog, &role.fields()));
            mqtt_permissions.fold(
                granted_by_roles(catalog, change, &roles),
                Permissions::union,
            )
        },
        Kind::Token => {
            granted_by_token(catalog, change, spec).union(granted_by_mqtt_token(catalog, spec))
        },
        // An authorizer receives passwords at any address, and can grant any policy.
        Kind::Authorizer => Permissions::fleet_wide()
            .union(granted_by_roles(catalog, change, &names(spec, "role")))
            .union(Permissions::from_predicate(|area, verb| {
                (area, verb) == (Area::Cluster, Write)
            })),
        Kind::Sink => used_by_sink(spec),
        Kind::Rollout => used_by_rollout(spec)
            .union(granted_by_regrouping(catalog, spec))
            .union(granted_by_bulk_edit(catalog, spec)),
        Kind::Channel => used_by_channel(),
        // A rule's alerts can count and list any device.
        Kind::AlertRule => {
            Permissions::from_predicate(|area, verb| area == Area::Devices && verb == Read)
        },
        // A stream reads any topic, and writes the values of any device.
        Kind::Stream => Permissions::from_predicate(|area, verb| {
            matches!(
                (area, verb),
                (Area::Clients | Area::Shadows, Read) | (Area::Devices, Write)
            )
        }),
        Kind::Rule => used_by_rule(spec),
        Kind::Profile => used_by_profile(),
        Kind::Group => granted_by_groups(catalog, &names(spec, "parent"), names(spec, "policies")),
        Kind::Policy => {
            let spec = Json::Object(spec.clone()).to_text();
            Permissions::for_policy_document(&Kind::Policy.redact(&spec), Holder::Device(None))
        },
        Kind::Template => granted_by_template_spec(catalog, spec),
        // The holder of a CA's key can sign a certificate for any device.
        Kind::Authority => Permissions::fleet_wide(),
        Kind::Site
        | Kind::Silence
        | Kind::Artifact
        | Kind::Command
        | Kind::Session
        | Kind::Setting
        | Kind::Type
        | Kind::Configuration => Permissions::none(),
    }
}

/// The resource that a spec would become.
pub(super) fn unsaved_resource(spec: JsonObject) -> Resource {
    Resource {
        spec: Json::Object(spec).to_text(),
        revision: 0,
        changed_at: Timestamp::default(),
        changed_by: String::new(),
    }
}

fn granted_by_template_spec(catalog: &Catalog, spec: &JsonObject) -> Permissions {
    let template = Template::from_resource(&unsaved_resource(spec.clone()));
    template.map_or_else(Permissions::none, |template| {
        granted_by_template(catalog, &template)
    })
}

fn granted_by_bulk_edit(catalog: &Catalog, rollout: &JsonObject) -> Permissions {
    let edit = rollout_record_patch(rollout);
    let is_edited = |field| edit.is_some_and(|edit| edit.get(field).is_some());
    Permissions::for_variables(catalog, |variable| {
        is_edited(if variable == Variable::ThingType {
            "type"
        } else {
            "attributes"
        })
    })
}

/// A signing token can connect over WebSocket with the policies of its roles.
fn granted_by_mqtt_token(catalog: &Catalog, spec: &JsonObject) -> Permissions {
    let policies = token::read(&Spec::new(spec)).map(|token| token.mqtt_policies(catalog));
    Permissions::for_policies(catalog, &policies.unwrap_or_default(), Holder::Any)
}

/// The users of a role can connect over MQTT with its policy.
fn granted_by_mqtt_role(catalog: &Catalog, role: &JsonObject) -> Permissions {
    Permissions::for_policies(catalog, &names(role, "policy"), Holder::Any)
}

/// Group policies are equivalent to policies on the certificates of the group's devices.
fn granted_by_groups(catalog: &Catalog, groups: &[Name], mut policies: Vec<Name>) -> Permissions {
    policies.extend(
        groups
            .iter()
            .flat_map(|group| catalog.policies_of_group(group)),
    );

    let attach_permission = Permissions::from_predicate(|area, verb| {
        !policies.is_empty() && (area, verb) == (Area::Certificates, Write)
    });
    attach_permission.union(Permissions::for_policies(
        catalog,
        &policies,
        Holder::Device(None),
    ))
}

/// The permissions that devices can get from a provisioning template.
pub(crate) fn granted_by_template(catalog: &Catalog, template: &Template) -> Permissions {
    let document = &template.document;
    // Parameters can choose these, so they cannot be checked in advance.
    if document.has_variable_policies() || document.has_groups() && catalog.has_group_policies() {
        return Permissions::fleet_wide();
    }
    let policies: Vec<_> = document
        .policies()
        .chain(template.policies.clone())
        .collect();
    Permissions::for_policies(catalog, &policies, Holder::Device(None))
}

/// A rule reads any topic, and publishes as its author would through the API.
fn used_by_rule(spec: &JsonObject) -> Permissions {
    let writes_shadows = Rule::from_spec(spec).is_ok_and(|rule| rule.writes_reserved_topics());
    Permissions::from_predicate(|area, verb| {
        matches!(
            (area, verb),
            (Area::Devices | Area::Clients, Read | Write) | (Area::Shadows, Read)
        ) || writes_shadows && area == Area::Shadows
    })
}

/// A profile reads any topic, writes the values and shadows of any device, and grants permissions
/// to certificates.
fn used_by_profile() -> Permissions {
    Permissions::from_predicate(|area, verb| {
        matches!(
            (area, verb),
            (Area::Clients | Area::Shadows, Read)
                | (Area::Devices | Area::Shadows | Area::Certificates, Write)
        )
    })
}

/// A rollout needs the permissions for its action on each device. A webhook gate makes a node call
/// any address, including its own.
fn used_by_rollout(spec: &JsonObject) -> Permissions {
    let field = |parent: Option<&Json>, name: &str| parent?.as_object()?.get(name).cloned();
    let stages = spec.get("stages").map_or(&[][..], Json::one_or_more);
    let mut gates = stages.iter().map(|stage| field(Some(stage), "gate"));
    let calls_webhook = gates.any(|gate| field(gate.as_ref(), "webhook").is_some());
    let changed_area = match field(spec.get("action"), "shadow") {
        Some(_) => Some(Area::Shadows),
        None => spec.get("action").map(|_| Area::Devices),
    };
    Permissions::from_predicate(|area, verb| {
        verb == Write && (Some(area) == changed_area || calls_webhook && area == Area::Cluster)
    })
}

/// A sink exposes published messages to the operator of its server. A bridge also lets that
/// operator publish.
fn used_by_sink(spec: &JsonObject) -> Permissions {
    let publishes = spec.get("in").is_some();
    Permissions::from_predicate(|area, verb| {
        [Area::Devices, Area::Shadows, Area::Clients].contains(&area)
            && (verb == Read || publishes && verb == Write)
    })
}

/// A channel makes a node publish or call any address, and exposes all alerts there.
fn used_by_channel() -> Permissions {
    Permissions::from_predicate(|area, verb| {
        [(Area::Cluster, Write), (Area::Alerts, Read)].contains(&(area, verb))
    })
}

pub(super) fn roles(spec: &JsonObject) -> Vec<Name> {
    names(spec, "roles")
}

/// The valid names in a field that holds one name or a list.
pub(super) fn names(spec: &JsonObject, field: &str) -> Vec<Name> {
    let names = spec.get(field).map_or(&[][..], Json::one_or_more);
    let names = names.iter().filter_map(Json::as_str);
    names.filter_map(|name| Name::parse(name).ok()).collect()
}
