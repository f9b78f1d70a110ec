//! API schema of a profile's spec.

#![expect(dead_code, reason = "describes what core checks")]

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use utoipa::ToSchema;

use crate::api::streams::model::StreamMetric;

/// An adapter for third-party devices with fixed topics and payloads.
///
/// In templates, `{/a/b}` is a field of the payload, and `{name}` is a part of the topic or a parameter.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// The type assigned to the profile's devices. Default: the profile name.
    #[schema(required = false, min_length = 1, max_length = 128)]
    r#type: String,
    /// The format of device names.
    #[schema(required = false)]
    device: ProfileNaming,
    /// The certificates and client IDs that identify the devices.
    #[schema(required = false)]
    certificate: ProfileCertificate,
    /// The topics that the devices can use.
    #[schema(required = false)]
    policy: ProfilePolicy,
    /// The expected interval between messages. A device without its own connection is offline after three intervals.
    #[schema(required = false, example = "30s")]
    heartbeat: String,
    /// The client that publishes for the devices.
    #[schema(required = false)]
    relay: ProfileRelay,
    /// The IANA time zone of timestamps without an offset. Default: UTC.
    #[schema(required = false)]
    time_zone: String,
    /// The units that charts show, by metric name.
    #[schema(required = false)]
    units: BTreeMap<String, String>,
    /// Aliases for the values of topic parts: by part name, a map from each alias to its canonical value.
    #[schema(required = false)]
    aliases: BTreeMap<String, BTreeMap<String, String>>,
    /// The rules that decode messages. The first matching rule applies.
    #[schema(required = false, max_items = 64)]
    messages: Vec<ProfileMessage>,
    /// A template for the fields that every JSON command payload contains.
    #[schema(required = false)]
    envelope: BTreeMap<String, Value>,
    /// The commands that the devices support, by name.
    #[schema(required = false)]
    commands: BTreeMap<String, ProfileCommandSpec>,
    /// Whether to store the devices' metrics in history.
    #[schema(required = false, default = true)]
    history: bool,
    /// Sinks that receive the devices' messages, in addition to the sinks that list the stream `profile:NAME`.
    #[schema(required = false)]
    sinks: Vec<String>,
}

/// A client that publishes for devices without their own connection.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileRelay {
    /// Whether the client stays connected. Devices with a `heartbeat` then go offline when it disconnects.
    #[schema(required = false)]
    persistent: bool,
    /// The name of the device that represents the client. Devices behind another broker are offline while it is offline.
    #[schema(required = false, example = "bridge")]
    status_device: String,
}

/// The mapping from a name in a topic or client ID to the device ID in the registry.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileNaming {
    /// The prefix added to the name in the registry and in the certificate.
    #[schema(required = false, example = "plug-")]
    prefix: String,
    /// `keep`, `upper` or `lower`.
    #[schema(required = false, default = "keep")]
    case: String,
    /// Number of hexadecimal digits in the name.
    #[schema(required = false, minimum = 1, maximum = 64)]
    hex_digits: u8,
    /// The separator that is allowed between pairs of digits: `:` or `-`.
    #[schema(required = false)]
    separator: String,
    /// Whether to accept any name. The ID has `:XX` for each byte other than an ASCII letter, a digit, `_` or `-`.
    #[schema(required = false)]
    escape: bool,
}

/// How devices authenticate. Without `shared`, each device has its own certificate, with the device ID as the common name.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileCertificate {
    /// The common names of certificates that all devices share. The client ID then identifies the device.
    #[schema(required = false, max_items = 32)]
    shared: Vec<String>,
    /// The client IDs of the device itself.
    #[schema(required = false, max_items = 32, example = json!(["{device}"]))]
    client_ids: Vec<String>,
    /// Whether to accept other client IDs as additional clients. They do not affect the device's presence or session.
    #[schema(required = false, default = false)]
    other_clients: bool,
}

/// The permitted topic filters. `{device}` stands for the device's own name.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfilePolicy {
    /// The topics that the device can publish to.
    #[schema(required = false, max_items = 32)]
    publish: Vec<String>,
    /// The topics that the device can receive messages from.
    #[schema(required = false, max_items = 32)]
    subscribe: Vec<String>,
}

/// A rule that decodes one kind of message.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileMessage {
    /// A free-text description.
    #[schema(required = false)]
    description: String,
    /// Topic filters with named parts.
    #[schema(min_items = 1, max_items = 32, example = json!(["plugs/{device}/state"]))]
    topics: Vec<String>,
    /// The payload format: `json`, `text` for any payload, or a stream format.
    #[schema(required = false, default = "json")]
    format: String,
    /// A condition. The rule matches only if the template `value` yields a value that is listed in `is`.
    #[schema(required = false)]
    when: BTreeMap<String, Value>,
    /// A template for the device name, if the topic does not contain it. Default: the publishing client.
    #[schema(required = false)]
    device: String,
    /// A JSON pointer to the device name, instead of `device`.
    #[schema(required = false)]
    device_pointer: String,
    /// Whether the profile ignores the matching messages.
    #[schema(required = false)]
    ignore: bool,
    /// A template for the timestamp: seconds, milliseconds or ISO 8601.
    #[schema(required = false, example = "{/timestamp}")]
    time: String,
    /// A JSON pointer to the timestamp, instead of `time`. It also applies to each item of a batch.
    #[schema(required = false)]
    time_pointer: String,
    /// The time zone of this rule. Default: the profile's `time_zone`.
    #[schema(required = false)]
    time_zone: String,
    /// The presence to set: `online`, `offline`, or a template `value` with the values that mean `online` and `offline`, and a
    /// fallback in `otherwise`.
    #[schema(required = false)]
    presence: Value,
    /// A template for the reported state of the classic shadow.
    #[schema(required = false)]
    shadow: Value,
    /// A template for the reported state of the shadow `registration`, such as `firmware_version` and `network`.
    #[schema(required = false)]
    registration: Value,
    /// The values to extract as metrics, as in a stream.
    #[schema(required = false, max_items = 128)]
    metrics: Vec<StreamMetric>,
    /// A template for the prefix of metric names.
    #[schema(required = false)]
    metric_prefix: String,
    /// A JSON pointer to the frame, as in a stream.
    #[schema(required = false)]
    frame_pointer: String,
    /// How to use the base name of a `SenML` pack: `keep` or `drop`.
    #[schema(required = false)]
    base_name: String,
    /// Templates for `id`, `unique`, `kind`, `confidence` and `data` of an event, and its `phase`: `start` or `stop`.
    #[schema(required = false)]
    event: BTreeMap<String, Value>,
    /// Templates whose values are matched against the `answer` of a pending command.
    #[schema(required = false)]
    answers: Vec<String>,
    /// A template that yields a value if the answered command failed.
    #[schema(required = false)]
    failure: String,
    /// Commands whose desired state is resent, once per connection.
    #[schema(required = false)]
    restore: Vec<String>,
}

/// A command of a profile. Without `payload` or `text`, its payload is empty.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileCommandSpec {
    /// A free-text description.
    #[schema(required = false)]
    description: String,
    /// A template for the topic.
    #[schema(example = "plugs/{device}/set")]
    topic: String,
    /// The parameters by name, each with `type`, `values`, `aliases`, `min`, `max`, `default`, `optional` or `needed_if`.
    #[schema(required = false)]
    parameters: BTreeMap<String, Value>,
    /// A template for a JSON payload.
    #[schema(required = false)]
    payload: Value,
    /// A template for a plain-text payload.
    #[schema(required = false)]
    text: String,
    /// Stores the parameters in `desired` of the classic shadow: `true`, or the field to store them under.
    #[schema(required = false)]
    desired: Value,
    /// A template for the expected response. The command succeeds when the `answers` of a message yield the same value.
    #[schema(required = false)]
    answer: String,
    /// The timeout for delivering the command and receiving its response.
    #[schema(required = false, default = "30s")]
    timeout: String,
    /// 0 delivers at most once, 1 at least once, and 2 exactly once. Default: 1.
    #[schema(required = false, maximum = 2, default = 1)]
    qos: u8,
    /// Whether to queue the command while the device is offline.
    #[schema(required = false, default = false)]
    queue: bool,
}
