//! The spec of a profile, as the API describes it.

#![expect(dead_code, reason = "describes what core checks")]

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::stream::StreamMetric;

/// How devices of somebody else speak, and are spoken to. In its templates `{/a/b}` is a member of the payload, `{name}` a part of
/// the topic or a parameter.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// The type that its devices get; the name of the profile if nothing is said.
    #[schema(required = false, min_length = 1, max_length = 128)]
    r#type: String,
    /// What their names look like.
    #[schema(required = false)]
    device: ProfileNaming,
    /// Which certificates and client ids are theirs.
    #[schema(required = false)]
    certificate: ProfileCertificate,
    /// Which topics they may use.
    #[schema(required = false)]
    policy: ProfilePolicy,
    /// How often they say something. One without a connection of its own is offline after three times as long.
    #[schema(required = false, example = "30s")]
    heartbeat: String,
    /// By the name of a part of topics: the usual word for each other one.
    #[schema(required = false)]
    aliases: BTreeMap<String, BTreeMap<String, String>>,
    /// What their messages mean. The first rule that fits counts.
    #[schema(required = false, max_items = 64)]
    messages: Vec<ProfileMessage>,
    /// A template of members that the JSON payload of each command has.
    #[schema(required = false)]
    envelope: BTreeMap<String, Value>,
    /// What they can be told, by name.
    #[schema(required = false)]
    commands: BTreeMap<String, ProfileCommandSpec>,
    /// Whether their metrics go to history.
    #[schema(required = false, default = true)]
    history: bool,
    /// Sinks that get their messages, beside those that ask for the stream `profile:NAME`.
    #[schema(required = false)]
    sinks: Vec<String>,
}

/// From a name in a topic or a client id to the id in the registry.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileNaming {
    /// Stands before the name in the registry and in the certificate.
    #[schema(required = false, example = "plug-")]
    prefix: String,
    /// `keep`, `upper` or `lower`.
    #[schema(required = false, default = "keep")]
    case: String,
    /// The name has so many hexadecimal digits.
    #[schema(required = false, minimum = 1, maximum = 64)]
    hex_digits: u8,
    /// `:` or `-`, which may stand between pairs of them.
    #[schema(required = false)]
    separator: String,
}

/// Without `shared` each device has a certificate of its own, whose common name is its id in the registry.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileCertificate {
    /// Common names of certificates that all devices share: the client id names the device.
    #[schema(required = false, max_items = 32)]
    shared: Vec<String>,
    /// The client ids of the device itself.
    #[schema(required = false, max_items = 32, example = json!(["{device}"]))]
    client_ids: Vec<String>,
    /// Whether other ids are let in as further clients, which leave its presence and session alone.
    #[schema(required = false, default = false)]
    other_clients: bool,
}

/// Topic filters in which `{device}` is the device's own name.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfilePolicy {
    /// Where it may publish.
    #[schema(required = false, max_items = 32)]
    publish: Vec<String>,
    /// What it may receive.
    #[schema(required = false, max_items = 32)]
    subscribe: Vec<String>,
}

/// One kind of message.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileMessage {
    /// A free-text description.
    #[schema(required = false)]
    description: String,
    /// Topic filters with named parts.
    #[schema(min_items = 1, max_items = 32, example = json!(["plugs/{device}/state"]))]
    topics: Vec<String>,
    /// `json`; `text` for any payload; or a format of streams.
    #[schema(required = false, default = "json")]
    format: String,
    /// The rule fits only if the template `value` has one, and that `is` one of some words.
    #[schema(required = false)]
    when: BTreeMap<String, Value>,
    /// A template that names the device where the topic does not; else it is the client.
    #[schema(required = false)]
    device: String,
    /// A template for the time: seconds, milliseconds or ISO 8601.
    #[schema(required = false, example = "{/timestamp}")]
    time: String,
    /// `online`, `offline`, or a template `value` with the words that mean `online` and `offline`, and `otherwise`.
    #[schema(required = false)]
    presence: Value,
    /// A template of what is reported in the classic shadow.
    #[schema(required = false)]
    shadow: Value,
    /// The same for the shadow `registration`, such as `firmware_version` and `network`.
    #[schema(required = false)]
    registration: Value,
    /// Which values are metrics, as in a stream.
    #[schema(required = false, max_items = 128)]
    metrics: Vec<StreamMetric>,
    /// A template for what their names begin with.
    #[schema(required = false)]
    metric_prefix: String,
    /// As in a stream.
    #[schema(required = false)]
    frame_pointer: String,
    /// Templates for `id`, `unique`, `kind`, `confidence` and `data` of an event, and its `phase`: `start` or `stop`.
    #[schema(required = false)]
    event: BTreeMap<String, Value>,
    /// Templates that give the `answer` of the command that this answers.
    #[schema(required = false)]
    answers: Vec<String>,
    /// A template that has a value if that command failed.
    #[schema(required = false)]
    failure: String,
    /// Commands whose desired state is sent again, once in each connection.
    #[schema(required = false)]
    restore: Vec<String>,
}

/// A command. Without `payload` and `text` its payload is empty.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileCommandSpec {
    /// A free-text description.
    #[schema(required = false)]
    description: String,
    /// A template.
    #[schema(example = "plugs/{device}/set")]
    topic: String,
    /// By name, each with `type`, `values`, `aliases`, `min`, `max`, `default`, `optional` or `needed_if`.
    #[schema(required = false)]
    parameters: BTreeMap<String, Value>,
    /// A template of JSON.
    #[schema(required = false)]
    payload: Value,
    /// A template of a bare text.
    #[schema(required = false)]
    text: String,
    /// Keeps the parameters in `desired` of the classic shadow: `true`, or the member below which they stand.
    #[schema(required = false)]
    desired: Value,
    /// A template: the command has succeeded when a message `answers` the same.
    #[schema(required = false)]
    answer: String,
    /// How long it is worth delivering, and its answer is waited for.
    #[schema(required = false, default = "30s")]
    timeout: String,
    /// The quality of service.
    #[schema(required = false, maximum = 2, default = 1)]
    qos: u8,
    /// Whether it waits for a device that is offline.
    #[schema(required = false, default = false)]
    queue: bool,
}
