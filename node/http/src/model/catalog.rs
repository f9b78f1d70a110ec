//! Resources of the catalog as the API shows them. What is called `Any` here is described once for each kind, under its name.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use umbel_core::catalog::{Kind, Name, Resource};
use utoipa::ToSchema;

use crate::time::Moment;

/// A resource.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct AnyResource {
    /// What it is.
    pub(crate) kind: &'static str,
    /// Its name.
    #[schema(pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$")]
    pub(crate) name: String,
    /// What it says.
    #[schema(value_type = AnySpec)]
    pub(crate) spec: Box<RawValue>,
    /// The number of the change that made it so, and its entity tag. Numbers rise over all resources.
    pub(crate) revision: u64,
    /// When that was.
    pub(crate) changed_at: Moment,
    /// Who did it; `local` is a program on the machine of a node, which nobody asks for a name.
    pub(crate) changed_by: String,
    /// Only in the answer that made a token, and nowhere ever again: the token itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// Of a site: how many devices say that they are there. Of a rollout, with `dry_run`: how many its targets are. Absent
    /// while not all owners of devices answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) device_count: Option<u64>,
    /// Of a user or a policy: the configuration that defines the same name, and wins over this on its node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hidden_by: Option<Place>,
    /// Of a token: when it was used last, to the hour. Absent if it never was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_used_at: Option<Moment>,
    /// Of a sink that is read: how it is doing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status: Option<super::SinkStatus>,
}

/// Where a node's configuration defines something.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Place {
    /// The number of the node.
    pub(crate) node: u64,
    /// The file.
    pub(crate) file: String,
}

/// What is defined in no resource, but in the configuration of a node.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct FromFile {
    /// Its name.
    pub(crate) name: String,
    /// Where it stands.
    #[serde(flatten)]
    pub(crate) place: Place,
}

impl AnyResource {
    pub(crate) fn new(kind: Kind, name: &Name, resource: &Resource) -> Self {
        let spec = RawValue::from_string(kind.shown(&resource.spec).into_owned());
        Self {
            kind: kind.singular(),
            name: name.to_string(),
            // What is stored was written by us.
            spec: spec.unwrap_or_else(|_never| RawValue::NULL.to_owned()),
            revision: resource.revision,
            changed_at: resource.changed_at.into(),
            changed_by: resource.changed_by.clone(),
            token: None,
            device_count: None,
            hidden_by: None,
            last_used_at: None,
            status: None,
        }
    }
}

/// A page of resources.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct AnyResources {
    /// The resources, in the order of their names.
    pub(crate) items: Vec<AnyResource>,
    /// Cursor of the next page, absent on the last. The `Link` header has the whole URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
    /// On the first page of users and policies: those that the configuration of the node that was asked defines.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) configured: Vec<FromFile>,
}

/// The revisions of a resource that are kept.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct AnyRevisions {
    /// The present one first, then up to ten older ones, newest first.
    pub(crate) items: Vec<AnyResource>,
}

/// A resource as it is to be. What the API adds to one may stay in it and says nothing.
#[derive(ToSchema)]
#[expect(dead_code, reason = "describes what is read member by member")]
pub(crate) struct AnyDefinition {
    /// What it says. With PATCH it is merged (RFC 7396): `null` removes, arrays replace.
    spec: AnySpec,
    /// Its kind, if it is named: that of the path.
    #[schema(required = false)]
    kind: String,
    /// Its name: needed with POST, and otherwise that of the path.
    #[schema(required = false, pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$")]
    name: String,
}

/// Stands for the spec of each kind.
#[derive(ToSchema)]
pub(crate) struct AnySpec {}

/// A place with devices.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct SiteSpec {
    /// For people.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// Where it is.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    address: String,
    /// Its time zone, by its name in the database of the IANA.
    #[schema(required = false, example = "Europe/Berlin")]
    time_zone: String,
    /// Its parts.
    #[schema(required = false, max_items = 500)]
    zones: Vec<Zone>,
    /// Where a broker of its own is reached.
    #[schema(required = false, example = "mqtts://10.0.0.5:8883")]
    broker: String,
    /// Where on the earth. On the map its devices stand here, unless they have a position.
    #[schema(required = false, value_type = super::inventory::Gps)]
    gps: serde_json::Value,
}

/// A part of a site.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct Zone {
    /// Its name, which no other zone of the site has.
    #[schema(min_length = 1, max_length = 1024)]
    name: String,
    /// The floors it is on: whole numbers, or short texts.
    #[schema(required = false, max_items = 500)]
    floors: Vec<serde_json::Value>,
}

/// Devices that belong together: those that name the group, or those that match its query.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct GroupSpec {
    /// For people.
    #[schema(required = false, min_length = 1, max_length = 2028)]
    description: String,
    /// Which devices, in the query language of AWS fleet indexing. With it, nobody can be put into the group.
    #[schema(required = false, example = "type:camera AND site:hq")]
    query: String,
    /// The group that it belongs to. Seven levels are the most, and a group with a query has none.
    #[schema(required = false, example = "building-7")]
    parent: String,
    /// What its devices may do, and those of the groups below it, beside the policies of their certificates.
    #[schema(required = false, max_items = 2)]
    policies: Vec<String>,
    /// What is said of the group itself, as on AWS.
    #[schema(required = false)]
    attributes: BTreeMap<String, String>,
    /// Short facts for scripts, as on AWS.
    #[schema(required = false)]
    tags: BTreeMap<String, String>,
}

/// What devices can be whose `type` is its name.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct TypeSpec {
    /// For people.
    #[schema(required = false, min_length = 1, max_length = 2028)]
    description: String,
    /// Attributes by which devices of the type are looked for.
    #[schema(required = false, max_items = 3, example = json!(["model"]))]
    searchable: Vec<String>,
    /// Whether no more devices are to have it. Those that have it keep it.
    #[schema(required = false, default = false)]
    deprecated: bool,
    /// Short facts for scripts, as on AWS.
    #[schema(required = false)]
    tags: BTreeMap<String, String>,
}

/// What MQTT clients may do: a policy document of AWS `IoT` Core.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, non_snake_case, reason = "describes what core checks")]
pub(crate) struct PolicySpec {
    /// The version of the language.
    #[schema(example = "2012-10-17")]
    Version: String,
    /// A name of its own, which says nothing.
    #[schema(required = false)]
    Id: String,
    /// One statement or a list of them.
    #[schema(value_type = Value)]
    Statement: serde_json::Value,
}

/// What somebody may do.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct RoleSpec {
    /// For people.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// What is allowed; nothing else is.
    #[schema(required = false, max_items = 50)]
    rights: Vec<Right>,
    /// With which devices, in the query language of AWS fleet indexing; with all, if it is absent.
    #[schema(required = false, example = "site:hq")]
    devices: String,
    /// The policy of their MQTT clients.
    #[schema(required = false)]
    policy: String,
}

/// Some verbs for some kinds of things.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct Right {
    /// `devices`, `shadows`, `clients`, `cluster`, a kind of the catalog, or `*` for all.
    #[schema(min_items = 1)]
    kinds: Vec<String>,
    /// `read`, `write`, `delete`, or `*` for all.
    #[schema(min_items = 1)]
    verbs: Vec<String>,
}

/// A person.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct UserSpec {
    /// What others call them.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    full_name: String,
    /// Where mail reaches them.
    #[schema(required = false, example = "anna@example.com")]
    email: String,
    /// `viewer`, `operator`, `admin`, or roles of your own: what all of them give.
    #[schema(required = false, max_items = 50, example = json!(["operator"]))]
    roles: Vec<String>,
    /// At least 12 characters, and not the name. It is stored as a hash and shown as `set`; `set`, or nothing, keeps the one
    /// there is, and `null` takes it away. A hash of `umbel user hash` is taken as it is.
    #[schema(required = false, nullable = true, max_length = 1024)]
    password: String,
    /// Whether they are kept out: their sessions and tokens, too.
    #[schema(required = false, default = false)]
    disabled: bool,
    /// The identity provider that lets them in, by its URL. Their roles are those of their groups there.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    issuer: String,
    /// Who they are to that provider; there with `issuer`.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    subject: String,
}

/// What a program shows to act for a user.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct TokenSpec {
    /// For people.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// For whom it acts: it never may more than they.
    user: String,
    /// If there are any, it may only what these give.
    #[schema(required = false, max_items = 50)]
    roles: Vec<String>,
    /// If it is there, it has to do with these devices only; in the query language of AWS fleet indexing.
    #[schema(required = false, example = "site:hq")]
    devices: String,
    /// When it ends.
    #[schema(required = false, format = DateTime, example = "2027-01-31T12:00:00Z")]
    expires_at: String,
    /// Shown as `set`. The token itself is in the answer that makes it, and nowhere else.
    #[schema(required = false)]
    secret: String,
    /// Whether it also signs requests of AWS clients: its name is their access key id, and the token itself their secret. Only
    /// while it is made, or gets another secret.
    #[schema(required = false, default = false)]
    aws: bool,
    /// Shown as `set` if it signs such requests: what signatures are checked with, sealed.
    #[schema(required = false)]
    signing_key: String,
}

/// Somebody who logged in.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what nodes write")]
pub(crate) struct SessionSpec {
    /// Who.
    user: String,
    /// Shown as `set`.
    secret: String,
    /// Shown as `set`.
    #[schema(required = false)]
    previous: String,
    /// Shown as `set`.
    csrf: String,
    /// Where the login came from.
    #[schema(required = false)]
    address: String,
    /// What the client called itself.
    #[schema(required = false)]
    agent: String,
    /// When it began.
    #[schema(format = DateTime)]
    made_at: String,
    /// When it ends, unless it is used.
    #[schema(format = DateTime)]
    ends_at: String,
}

/// Who signs certificates of devices.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(
    dead_code,
    clippy::struct_excessive_bools,
    reason = "describes what core checks"
)]
pub(crate) struct AuthoritySpec {
    /// For people.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// The certificate of the authority, as PEM.
    #[schema(max_length = 16384)]
    certificate: String,
    /// Its private key, as PEM: with it every node signs. Shown as `set`.
    #[schema(required = false, max_length = 12288)]
    key: String,
    /// The site whose devices it signs; without one it signs those that no other does.
    #[schema(required = false, example = "hq")]
    site: String,
    /// Whether its certificates open nothing but enrolment.
    #[schema(required = false, default = false)]
    bootstrap: bool,
    /// Whether it is trusted only while `tls.ca` has it.
    #[schema(required = false, default = false)]
    signs_only: bool,
    /// Whether its certificates are good only for devices that are known to be at `site`.
    #[schema(required = false, default = false)]
    only_site: bool,
    /// The keys that are made for devices that ask it for a certificate and have none: `p-256`, `p-384` or `rsa-2048`.
    #[schema(required = false, default = "p-256", example = "rsa-2048")]
    device_keys: String,
    /// What becomes of certificates that nobody has on record: `admit`, `register` or `refuse`.
    #[schema(required = false, default = "admit", example = "register")]
    newcomers: String,
    /// What newcomers get: the name of a template, or a document of AWS as an object or its text. Without it somebody activates
    /// each.
    #[schema(required = false, value_type = Object)]
    template: serde_json::Value,
    /// Newcomers that each node takes in in a minute.
    #[schema(required = false, minimum = 1, maximum = 60000, default = 600)]
    per_minute: u64,
    /// Whether nobody new is taken in.
    #[schema(required = false, default = false)]
    inactive: bool,
    /// Kept for AWS's tools.
    #[schema(required = false, default = false)]
    sni_only: bool,
    /// Kept for AWS's tools.
    #[schema(required = false, min_length = 1, max_length = 2048)]
    role_arn: String,
}

/// What some devices should run.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct ConfigurationSpec {
    /// For people.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// The type of the devices that it is for; `*` for any.
    #[schema(required = false, max_length = 128, default = "*", example = "camera")]
    r#type: String,
    /// The site where they are; `*` for any.
    #[schema(required = false, max_length = 128, default = "*", example = "hq")]
    site: String,
    /// The version that devices should have; the latest, if none is named.
    #[schema(required = false, example = "v2.3")]
    active: String,
    /// What each version says, by its number. A version never changes; one that is not active can be taken away.
    #[schema(value_type = Object, example = json!({"v2.3": {"interval": 30}}))]
    versions: serde_json::Value,
    /// A JSON Schema that every version has to fit.
    #[schema(required = false, value_type = Object)]
    schema: serde_json::Value,
}

/// What a new device gets that asks as AWS's clients do.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct TemplateSpec {
    /// For people.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// A provisioning template as AWS has them: an object, or its text.
    #[schema(value_type = Object)]
    document: serde_json::Value,
    /// Whether devices may ask for it now.
    #[schema(required = false, default = false)]
    enabled: bool,
    /// Policies that every device gets beside those of the document.
    #[schema(required = false, max_items = 10, example = json!(["device"]))]
    policies: Vec<String>,
    /// Devices that one certificate for bootstrap may bring in a minute, on each node.
    #[schema(required = false, minimum = 1, maximum = 60000, default = 600)]
    per_minute: u64,
    /// Who is asked before a device gets its identity: a name in `[provisioning] hooks` of the configuration, or an ARN with it.
    #[schema(
        required = false,
        min_length = 1,
        max_length = 2048,
        example = "inventory"
    )]
    hook: String,
    /// Whether it is for devices that connect with a certificate of their own for the first time, and for no others.
    #[schema(required = false, default = false)]
    first_connect: bool,
    /// What AWS's tools say and want to hear again; it gives nobody anything.
    #[schema(required = false, min_length = 1, max_length = 2048)]
    role_arn: String,
    /// Its versions, if AWS's tools made some. Whoever says nothing of them keeps them.
    #[schema(required = false, max_items = 5)]
    versions: Vec<TemplateVersion>,
    /// The number of the next version.
    #[schema(required = false, minimum = 2)]
    next_version: u64,
}

/// A version of a template.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct TemplateVersion {
    /// Its number.
    #[schema(minimum = 1)]
    number: u64,
    /// When it was made.
    #[schema(required = false, format = DateTime)]
    made_at: String,
    /// Its document; the version that holds has none here, but that of the template.
    #[schema(required = false, value_type = Object)]
    document: serde_json::Value,
}
