//! Streams and latest values as the API shows them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use umbel_core::stream::Latest;
use utoipa::ToSchema;

use crate::time::Moment;

/// The latest value of a metric.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub struct LatestValue {
    /// The value.
    pub value: f64,
    /// When it was measured: by the device's clock if its message said so.
    pub at: Moment,
}

pub(crate) fn latest_values(latest: BTreeMap<String, Latest>) -> BTreeMap<String, LatestValue> {
    let shown = |Latest { value, at }| LatestValue {
        value,
        at: at.into(),
    };
    let all = latest.into_iter();
    all.map(|(name, latest)| (name, shown(latest))).collect()
}

/// Which messages become metrics and events. `telemetry` and `heartbeats` are there without a resource; one of their name
/// changes what it says.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(
    dead_code,
    clippy::struct_excessive_bools,
    reason = "describes what core checks"
)]
pub(crate) struct StreamSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// Topic filters. A level `{device}` names the device, else it is the client; `{metric}` names a plain number.
    #[schema(required = false, max_items = 16, example = json!(["plant/{device}/climate"]))]
    topics: Vec<String>,
    /// Whether it takes what devices say with their heartbeats over HTTP.
    #[schema(required = false, default = false)]
    heartbeats: bool,
    /// Whether it takes `$aws/rules/{its name}/…`, where what follows has to match `topics` if there are any.
    #[schema(required = false, default = false)]
    basic_ingest: bool,
    /// What payloads are; `json` if nothing is said.
    #[schema(required = false)]
    format: StreamFormat,
    /// Which values are metrics. Without it: every number of a JSON payload.
    #[schema(required = false, max_items = 128)]
    metrics: Vec<StreamMetric>,
    /// Makes events of JSON payloads.
    #[schema(required = false)]
    event: StreamEvent,
    /// A JSON pointer to the name of the device. The publisher has to be allowed to publish that device's telemetry.
    #[schema(required = false, example = "/serial")]
    device_pointer: String,
    /// A JSON pointer to the time of the measurement: RFC 3339, or seconds to nanoseconds since 1970.
    #[schema(required = false, example = "/timestamp")]
    time_pointer: String,
    /// With `hex` and `base64`: the payload is JSON, and the frame stands here.
    #[schema(required = false, example = "/data")]
    frame_pointer: String,
    /// What the base name of a `SenML` pack is good for; `keep` if nothing is said.
    #[schema(required = false)]
    base_name: StreamBaseName,
    /// Whether its reports go to history.
    #[schema(required = false, default = true)]
    history: bool,
    /// Sinks that get its messages, beside those that ask for them.
    #[schema(required = false)]
    sinks: Vec<String>,
    /// Whether it takes no message at all.
    #[schema(required = false, default = false)]
    disabled: bool,
}

/// What payloads are.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StreamFormat {
    Json,
    Number,
    Bytes,
    Hex,
    Base64,
    SenmlJson,
    SenmlCbor,
}

/// It begins the names of metrics, is left out, or names the device.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StreamBaseName {
    Keep,
    Drop,
    Device,
}

/// The order of a number's bytes. `word-swapped` is CDAB.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StreamEndianness {
    Big,
    Little,
    WordSwapped,
}

/// A metric: in JSON at a `pointer`, in a frame at an `offset`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct StreamMetric {
    /// Its name. In JSON it is the member's if nothing is said.
    #[schema(required = false, min_length = 1, max_length = 128)]
    name: String,
    /// A JSON pointer to a number, or to an object or array of which every number is a metric.
    #[schema(required = false, example = "/air/temperature")]
    pointer: String,
    /// Its first byte in the frame, from 0.
    #[schema(required = false, maximum = 268_435_456)]
    offset: u32,
    /// `int8` to `int64`, `uint8` to `uint64`, `float32` or `float64`.
    #[schema(required = false, example = "int16")]
    r#type: String,
    /// The bytes of an integer, if they are not those of its type.
    #[schema(required = false, minimum = 1, maximum = 8)]
    length: u8,
    /// `big` if nothing is said.
    #[schema(required = false)]
    endianness: StreamEndianness,
    /// What the number is multiplied by.
    #[schema(required = false, example = 0.01)]
    scale: f64,
    /// What is added then.
    #[schema(required = false)]
    add: f64,
}

/// What is an event: with `kind` every message, with `kind_pointer` those that have that member.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct StreamEvent {
    /// The command name.
    #[schema(required = false, min_length = 1, max_length = 128)]
    kind: String,
    /// A JSON pointer to what it is called.
    #[schema(required = false, example = "/event")]
    kind_pointer: String,
    /// A JSON pointer to what is kept of it; the whole payload if nothing is said.
    #[schema(required = false)]
    data_pointer: String,
}
