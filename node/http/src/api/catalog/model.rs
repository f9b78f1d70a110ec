//! API representation of catalog resources. The OpenAPI document repeats each `Any` schema per
//! kind, under the kind's name.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use umbel_core::{
    catalog::{Kind, Resource},
    ids::Name,
};
use umbel_services::time::Moment;
use utoipa::ToSchema;

use crate::api::{devices::fields::TypeView, shadows::contract::ShadowContractSpec};

/// A resource.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct AnyResource {
    /// The resource kind.
    pub(crate) kind: &'static str,
    /// The name.
    #[schema(pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$")]
    pub(crate) name: String,
    /// The definition of the resource.
    #[schema(value_type = AnySpec)]
    pub(crate) spec: Box<RawValue>,
    /// The revision of the last change, also the `ETag`. All resources share one increasing sequence.
    pub(crate) revision: u64,
    /// When the resource was last changed.
    pub(crate) changed_at: Moment,
    /// The author of the last change. `local` is a program on a node's machine that did not have to
    /// authenticate.
    pub(crate) changed_by: String,
    /// The secret of an API token. Returned only once, in the response that creates it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// For a site: the number of its devices. For a rollout with `dry_run`: the number of targets. Omitted while a shard owner is
    /// unreachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) device_count: Option<u64>,
    /// For a user or a policy: the configuration file that defines the same name and overrides this resource on its node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hidden_by: Option<Place>,
    /// For a token: when it was last used, to the hour. Omitted if it was never used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_used_at: Option<Moment>,
    /// For a sink, in read responses: its delivery status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status: Option<crate::api::sinks::model::SinkStatus>,
    /// Reasons why the resource has no effect, each with a remedy. Omitted in lists and revisions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warnings: Option<Vec<String>>,
}

/// The location of a definition in a node's configuration.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Place {
    /// The node ID.
    pub(crate) node: u64,
    /// The configuration file.
    pub(crate) file: String,
}

/// A definition that comes from a node's configuration instead of the catalog.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct FromFile {
    /// The name.
    pub(crate) name: String,
    /// The location of the definition.
    #[serde(flatten)]
    pub(crate) place: Place,
}

impl AnyResource {
    pub(crate) fn new(kind: Kind, name: &Name, resource: &Resource) -> Self {
        let spec = RawValue::from_string(kind.redact(&resource.spec).into_owned());
        Self {
            kind: kind.singular(),
            name: name.to_string(),
            // Stored specs are always valid JSON.
            spec: spec.unwrap_or_else(|_error| RawValue::NULL.to_owned()),
            revision: resource.revision,
            changed_at: resource.changed_at.into(),
            changed_by: resource.changed_by.clone(),
            token: None,
            device_count: None,
            hidden_by: None,
            last_used_at: None,
            status: None,
            warnings: None,
        }
    }
}

/// A page of resources.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct AnyResources {
    /// The resources, sorted by name.
    pub(crate) items: Vec<AnyResource>,
    /// The cursor of the next page. Omitted on the last page. The `Link` header has the full URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
    /// The users or policies defined in the configuration of the responding node. Only on the first page.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) configured: Vec<FromFile>,
}

/// The stored revisions of a resource.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct AnyRevisions {
    /// The current revision and up to 10 older ones, newest first.
    pub(crate) items: Vec<AnyResource>,
}

/// A resource to write. Read-only fields from a response are allowed and ignored.
#[derive(ToSchema)]
#[expect(dead_code, reason = "describes a body that is parsed field by field")]
pub(crate) struct AnyDefinition {
    /// The definition. PATCH merges it (RFC 7396): `null` removes a field, and arrays are replaced.
    spec: AnySpec,
    /// The resource kind. If given, it must match the path.
    #[schema(required = false)]
    kind: String,
    /// The resource name. Required with POST. Otherwise it must match the path.
    #[schema(required = false, pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$")]
    name: String,
}

/// A placeholder for the spec of each kind.
#[derive(ToSchema)]
pub(crate) struct AnySpec {}

/// A place with devices.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct SiteSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// The address of the site.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    address: String,
    /// The IANA name of the time zone.
    #[schema(required = false, example = "Europe/Berlin")]
    time_zone: String,
    /// The zones of the site.
    #[schema(required = false, max_items = 500)]
    zones: Vec<Zone>,
    /// The address of the site's own broker.
    #[schema(required = false, example = "mqtts://10.0.0.5:8883")]
    broker: String,
    /// The position of the site. The map shows devices without a position here.
    #[schema(required = false, value_type = crate::api::devices::inventory::Gps)]
    gps: serde_json::Value,
}

/// A part of a site.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct Zone {
    /// The zone name, unique within the site.
    #[schema(min_length = 1, max_length = 1024)]
    name: String,
    /// The floors that the zone covers, as integers or short strings.
    #[schema(required = false, max_items = 500)]
    floors: Vec<serde_json::Value>,
}

/// A set of devices, assigned explicitly (static) or selected by a query (dynamic).
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct GroupSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 2028)]
    description: String,
    /// A device query, such as `type:camera site:hq`. It makes the group dynamic, so devices cannot be assigned to it.
    #[schema(required = false, example = "type:camera AND site:hq")]
    query: String,
    /// The parent group. A hierarchy has at most seven levels. A dynamic group cannot have a parent.
    #[schema(required = false, example = "building-7")]
    parent: String,
    /// Policies for the devices of this group and its subgroups, in addition to the policies of their certificates.
    #[schema(required = false, max_items = 2)]
    policies: Vec<String>,
    /// Attributes of the group itself, as in AWS.
    #[schema(required = false)]
    attributes: BTreeMap<String, String>,
    /// Key-value pairs for scripts, as in AWS.
    #[schema(required = false)]
    tags: BTreeMap<String, String>,
}

/// A device type. It applies to the devices whose `type` is its name.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct TypeSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 2028)]
    description: String,
    /// The searchable attributes of devices of this type.
    #[schema(required = false, max_items = 3, example = json!(["model"]))]
    searchable: Vec<String>,
    /// Schemas and other rules for the shadows of these devices, by shadow name. The classic shadow is `$classic`.
    #[schema(required = false)]
    shadows: BTreeMap<String, ShadowContractSpec>,
    /// A JSON Schema that describes the telemetry of these devices, and is not enforced. Its booleans and strings are stored as states.
    #[schema(required = false, value_type = Object)]
    telemetry: serde_json::Map<String, serde_json::Value>,
    /// The chart with which the console opens these devices and their groups.
    #[schema(required = false)]
    view: TypeView,
    /// The longest time for which a healthy device is offline. Until then, `offline` alert rules do not count it as offline.
    #[schema(required = false, example = "25h")]
    sleeps_for: String,
    /// Whether the type can no longer be assigned. Devices that already have it keep it.
    #[schema(required = false, default = false)]
    deprecated: bool,
    /// Key-value pairs for scripts, as in AWS.
    #[schema(required = false)]
    tags: BTreeMap<String, String>,
}

/// MQTT permissions, as a policy document in the AWS format.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, non_snake_case, reason = "describes what core checks")]
pub(crate) struct PolicySpec {
    /// The version of the policy language.
    #[schema(example = "2012-10-17")]
    Version: String,
    /// An optional identifier. It has no effect.
    #[schema(required = false)]
    Id: serde_json::Value,
    /// One statement or a list of them.
    #[schema(value_type = Value)]
    Statement: serde_json::Value,
}

/// A set of API permissions.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct RoleSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// The permissions. Everything else is denied.
    #[schema(required = false, max_items = 50)]
    rights: Vec<Right>,
    /// The device scope, as a query in the AWS fleet indexing syntax. Default: all devices.
    #[schema(required = false, example = "site:hq")]
    devices: String,
    /// The policy for the MQTT clients of users with this role.
    #[schema(required = false)]
    policy: String,
    /// Makes this a role for customers. Its permissions also apply to MQTT, and `devices` can use `${umbel:Subject}`. The default scope
    /// is the devices that the customer owns or is a guest of.
    #[schema(required = false, default = false)]
    end_user: bool,
}

/// A permission: the verbs that are allowed on some kinds of objects.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct Right {
    /// `devices`, `shadows`, `clients`, `cluster`, a resource kind, or `*` for all.
    #[schema(min_items = 1)]
    kinds: Vec<String>,
    /// `read`, `write`, `delete`, or `*` for all.
    #[schema(min_items = 1)]
    verbs: Vec<String>,
}

/// A user account.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct UserSpec {
    /// The display name.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    full_name: String,
    /// The e-mail address.
    #[schema(required = false, example = "anna@example.com")]
    email: String,
    /// `viewer`, `operator`, `admin` or custom roles. The user has the permissions of all listed roles.
    #[schema(required = false, max_items = 50, example = json!(["operator"]))]
    roles: Vec<String>,
    /// At least 12 characters, and different from the name. Stored as a hash and shown as `set`. Send `set` or omit the field to
    /// keep the password, or `null` to remove it. A hash from `umbel user hash` is stored unchanged.
    #[schema(required = false, nullable = true, max_length = 1024)]
    password: String,
    /// Whether the user is blocked, including their sessions and tokens.
    #[schema(required = false, default = false)]
    disabled: bool,
    /// The URL of the identity provider that authenticates the user. The user's groups there determine the roles.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    issuer: String,
    /// The user's ID at the identity provider. Set together with `issuer`.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    subject: String,
}

/// An API token, with which a program acts for a user.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct TokenSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// The user that the token acts for. A token never has more permissions than its user.
    user: String,
    /// If not empty, limits the token to the permissions of these roles.
    #[schema(required = false, max_items = 50)]
    roles: Vec<String>,
    /// If set, limits the token to the devices that match this query, in the AWS fleet indexing syntax.
    #[schema(required = false, example = "site:hq")]
    devices: String,
    /// The expiry time.
    #[schema(required = false, format = DateTime, example = "2027-01-31T12:00:00Z")]
    expires_at: String,
    /// Shown as `set`. Only the response that creates the secret contains it.
    #[schema(required = false)]
    secret: String,
    /// Whether AWS clients can sign requests with the token. Its name is the access key ID, and the token is the secret key. Can
    /// be enabled only when you create the token or replace its secret.
    #[schema(required = false, default = false)]
    aws: bool,
    /// The encrypted key that verifies AWS signatures. Shown as `set` if the token can sign requests.
    #[schema(required = false)]
    signing_key: String,
}

/// A login session.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what nodes write")]
pub(crate) struct SessionSpec {
    /// The user name.
    user: String,
    /// Shown as `set`.
    secret: String,
    /// Shown as `set`.
    #[schema(required = false)]
    previous: String,
    /// Shown as `set`.
    csrf: String,
    /// The client address at login.
    #[schema(required = false)]
    address: String,
    /// The user agent of the client.
    #[schema(required = false)]
    agent: String,
    /// When the session began.
    #[schema(format = DateTime)]
    made_at: String,
    /// When the session expires unless it is used.
    #[schema(format = DateTime)]
    ends_at: String,
}

/// A CA that signs device certificates.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(
    dead_code,
    clippy::struct_excessive_bools,
    reason = "describes what core checks"
)]
pub(crate) struct AuthoritySpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// The CA certificate, as PEM.
    #[schema(max_length = 16384)]
    certificate: String,
    /// The CA's private key, as PEM. With the key, every node can sign certificates. Shown as `set`.
    #[schema(required = false, max_length = 12288)]
    key: String,
    /// The site whose devices this CA signs for. A CA without a site signs for the devices that no other CA covers.
    #[schema(required = false, example = "hq")]
    site: String,
    /// Whether the CA's certificates are bootstrap certificates, valid only for provisioning.
    #[schema(required = false, default = false)]
    bootstrap: bool,
    /// Whether the CA is trusted only while `tls.ca` contains it.
    #[schema(required = false, default = false)]
    signs_only: bool,
    /// Whether the CA's certificates are valid only for devices that are registered at `site`.
    #[schema(required = false, default = false)]
    only_site: bool,
    /// The type of key to generate for a device that requests a certificate without a key: `p-256`, `p-384` or `rsa-2048`.
    #[schema(required = false, default = "p-256", example = "rsa-2048")]
    device_keys: String,
    /// How to handle unregistered certificates: `admit`, `register` or `refuse`.
    #[schema(required = false, default = "admit", example = "register")]
    newcomers: String,
    /// The provisioning template for unregistered certificates: a template name, or an AWS document as an object or a string.
    /// Without a template, an operator must activate each certificate.
    #[schema(required = false, value_type = Object)]
    template: serde_json::Value,
    /// Maximum number of new certificates that each node registers per minute.
    #[schema(required = false, minimum = 1, maximum = 60000, default = 600)]
    per_minute: u64,
    /// Whether the registration of new certificates is disabled.
    #[schema(required = false, default = false)]
    inactive: bool,
    /// Stored for compatibility with AWS tools.
    #[schema(required = false, default = false)]
    sni_only: bool,
    /// Stored for compatibility with AWS tools.
    #[schema(required = false, min_length = 1, max_length = 2048)]
    role_arn: String,
}

/// Versioned settings for devices.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct ConfigurationSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// The device type that the configuration applies to, or `*` for all.
    #[schema(required = false, max_length = 128, default = "*", example = "camera")]
    r#type: String,
    /// The site that the configuration applies to, or `*` for all.
    #[schema(required = false, max_length = 128, default = "*", example = "hq")]
    site: String,
    /// The version that devices should run. Default: the latest.
    #[schema(required = false, example = "v2.3")]
    active: String,
    /// The content of each version, by version number. Versions are immutable. You can remove an inactive version.
    #[schema(value_type = Object, example = json!({"v2.3": {"interval": 30}}))]
    versions: serde_json::Value,
    /// A JSON Schema that every version must match.
    #[schema(required = false, value_type = Object)]
    schema: serde_json::Value,
}

/// A template for AWS-style provisioning of new devices.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct TemplateSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// An AWS provisioning template, as an object or a string.
    #[schema(value_type = Object)]
    document: serde_json::Value,
    /// Whether devices can use the template.
    #[schema(required = false, default = false)]
    enabled: bool,
    /// Policies attached to every device, besides those in the document.
    #[schema(required = false, max_items = 10, example = json!(["device"]))]
    policies: Vec<String>,
    /// Maximum number of devices that one bootstrap certificate can provision per minute on each node.
    #[schema(required = false, minimum = 1, maximum = 60000, default = 600)]
    per_minute: u64,
    /// Who can provision an ID that has a holder: `same-key` allows only the holder's key. `always` allows any device, as in AWS,
    /// and deactivates the former holder's certificates.
    #[schema(
        required = false,
        pattern = "^(same-key|always)$",
        default = "same-key"
    )]
    reprovision: String,
    /// The pre-provisioning hook: a name from `[provisioning] hooks` in `umbel.toml`, or an ARN with that name.
    #[schema(
        required = false,
        min_length = 1,
        max_length = 2048,
        example = "inventory"
    )]
    hook: String,
    /// Whether the template is only for devices that connect for the first time with their own certificate.
    #[schema(required = false, default = false)]
    first_connect: bool,
    /// Stored for compatibility with AWS tools. It grants no permissions.
    #[schema(required = false, min_length = 1, max_length = 2048)]
    role_arn: String,
    /// The versions that AWS tools created. Omit the field to keep them.
    #[schema(required = false, max_items = 5)]
    versions: Vec<TemplateVersion>,
    /// The number of the next version.
    #[schema(required = false)]
    next_version: u64,
}

/// A version of a template.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct TemplateVersion {
    /// The version number.
    #[schema(minimum = 1)]
    number: u64,
    /// The creation time.
    #[schema(required = false, format = DateTime)]
    made_at: String,
    /// The document. Omitted for the current version, which uses the document of the template.
    #[schema(required = false, value_type = Object)]
    document: serde_json::Value,
}
