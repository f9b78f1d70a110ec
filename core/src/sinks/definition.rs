//! Validated sink definitions.

use std::{collections::BTreeMap, fmt, net::IpAddr, time::Duration};

use super::Mapping;
use crate::topic::Filter;

/// An external destination for reports and messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sink {
    /// Streams whose reports are delivered. `*` matches all streams.
    pub streams: Vec<String>,
    /// Topic filters for messages that are delivered unmodified.
    pub topics: Vec<Filter>,
    /// A paused sink spools records without delivering them.
    pub is_paused: bool,
    /// Limits of the spool on each node.
    pub spool: SpoolLimits,
    pub target: Target,
    pub tls: Option<Tls>,
}

impl Sink {
    /// Whether the sink receives a stream's reports. Either one can reference the other.
    pub fn accepts_stream(&self, stream: &str, is_named_by_stream: bool) -> bool {
        let takes_reports = match &self.target {
            Target::Kafka(kafka) => kafka.format != Format::F2Raw,
            Target::Postgres(_) => true,
            Target::Webhook(webhook) => webhook.aws().is_none(),
            Target::Mqtt(_) => false,
        };

        let matches_stream = |name: &String| name == stream || name == "*";
        let is_f2 = match &self.target {
            Target::Kafka(kafka) => kafka.format == Format::F2Processed,
            Target::Postgres(postgres) => postgres.ids.is_some(),
            Target::Webhook(_) | Target::Mqtt(_) => false,
        };
        let is_default = is_f2 && self.streams.is_empty() && stream == crate::streams::F2_SENSORS;

        takes_reports
            && (is_named_by_stream || is_default || self.streams.iter().any(matches_stream))
    }

    /// Fails if the sink cannot take the result of a rule action. `topic` is `None` if it is not known yet.
    pub fn check_action(&self, resource: Option<&str>, topic: Option<&str>) -> Result<(), String> {
        match &self.target {
            Target::Webhook(webhook) => webhook
                .aws()
                .map_or(Ok(()), |target| target.select_resource(resource).map(drop)),
            Target::Mqtt(bridge) => match topic {
                Some(topic) if Mapping::apply(&bridge.outbound, topic).is_none() => Err(format!(
                    "no `out` mapping of the bridge matches the topic `{topic}`"
                )),
                None if bridge.outbound.is_empty() => {
                    Err("the bridge has no `out` mapping".to_owned())
                },
                Some(_) | None => Ok(()),
            },
            Target::Kafka(_) | Target::Postgres(_) => Ok(()),
        }
    }

    /// Whether the sink receives messages published to `topic`.
    pub fn accepts_topic(&self, topic: &str) -> bool {
        self.topics.iter().any(|filter| filter.matches(topic))
    }
}

/// Size limit and overflow policy of a spool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpoolLimits {
    /// Maximum size on disk.
    pub bytes_max: u64,
    pub when_full: OverflowPolicy,
}

/// Selects the records that a full spool drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverflowPolicy {
    DropOldest,
    DropNewest,
}

/// The destination of a sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Kafka(Kafka),
    Postgres(Postgres),
    Webhook(Webhook),
    /// Another MQTT broker.
    Mqtt(Bridge),
}

/// A plaintext or encrypted secret. Redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretText(String);

impl SecretText {
    pub fn new(text: &str) -> Self {
        Self(text.to_owned())
    }

    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// TLS client settings. The server's certificate and hostname are always verified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// CA certificate in PEM. Defaults to the system trust store.
    pub ca: Option<String>,
    /// Client certificate and key in PEM.
    pub identity: Option<(String, SecretText)>,
}

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A hostname or IP address, without brackets.
    pub host: String,
    pub port: u16,
}

impl Address {
    pub fn is_loopback(&self) -> bool {
        let address = self.host.parse::<IpAddr>();
        self.host == "localhost" || address.is_ok_and(|address| address.is_loopback())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}

/// The record format of a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Umbel's versioned native format.
    Umbel,
    /// `CloudEvents` 1.0, structured.
    CloudEvents,
    /// The `raw-iot-data` format of the F2 controller pipeline.
    F2Raw,
    /// The `processed-iot-data` format and `decoded_data` table of the F2 controller pipeline.
    F2Processed,
    /// The payload of a message, without an envelope.
    Plain,
}

/// Numeric device and data point IDs used by the F2 controller pipeline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NumericIds {
    /// By device, or by `device/connector/component`.
    pub devices: BTreeMap<String, i32>,
    /// By metric, or by `stream/metric`.
    pub datapoints: BTreeMap<String, i32>,
}

/// Settings of a Kafka sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kafka {
    /// Bootstrap brokers.
    pub brokers: Vec<Address>,
    pub topic: String,
    /// Partition count, if the sink creates the topic.
    pub partitions: u16,
    /// Replication factor. `None` uses the broker's default.
    pub replicas: Option<u16>,
    pub format: Format,
    /// Kafka's name for the codec.
    pub compression: &'static str,
    /// For [`Format::F2Processed`].
    pub ids: NumericIds,
    pub sasl: Option<Sasl>,
}

/// SASL credentials for Kafka.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sasl {
    /// Kafka's name for the mechanism.
    pub mechanism: &'static str,
    pub username: String,
    pub password: SecretText,
}

/// Settings of a Postgres sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Postgres {
    pub address: Address,
    pub database: String,
    pub username: String,
    pub password: Option<SecretText>,
    /// Schema of the tables. Consists of lowercase letters, digits and `_`.
    pub schema: String,
    /// If set, the sink writes the table of the F2 controller pipeline.
    pub ids: Option<NumericIds>,
    /// Row retention. `None` keeps rows forever.
    pub retention: Option<Duration>,
    /// Age at which `TimescaleDB` compresses rows.
    pub compress_after: Duration,
}

/// An HTTP endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Webhook {
    pub url: String,
    /// Key for signing requests.
    pub secret: Option<SecretText>,
    /// Value of the `Authorization` header.
    pub authorization: Option<SecretText>,
    /// Replaces the name of that header.
    pub authorization_header: Option<String>,
    /// Delivery attempts for a record that the server fails on, before it becomes a dead letter.
    pub max_attempts: u32,
    pub protocol: WebhookProtocol,
}

impl Webhook {
    pub fn aws(&self) -> Option<&AwsTarget> {
        match &self.protocol {
            WebhookProtocol::Aws(target) => Some(target),
            WebhookProtocol::CloudEvents | WebhookProtocol::Plain => None,
        }
    }
}

/// The encoding of a record as an HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebhookProtocol {
    CloudEvents,
    Plain,
    Aws(Box<AwsTarget>),
}

/// Settings of a sink that calls AWS. It has no other source of credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwsTarget {
    pub service: AwsService,
    pub region: String,
    /// The only function or queue. Without it, each rule action names one.
    pub resource: Option<String>,
    pub access_key_id: String,
    pub secret_access_key: SecretText,
    pub session_token: Option<SecretText>,
}

impl AwsTarget {
    /// Returns the function or queue that receives the results of a rule action.
    pub fn select_resource<'a>(
        &'a self,
        action_resource: Option<&'a str>,
    ) -> Result<&'a str, String> {
        match (self.resource.as_deref(), action_resource) {
            (Some(allowed), Some(other)) if allowed != other => Err(format!(
                "the sink calls only its own `resource`, not `{other}`"
            )),
            (Some(resource), _) | (None, Some(resource)) => {
                self.service
                    .check_resource(resource)
                    .map_err(|reason| format!("`{resource}` {reason}"))?;
                Ok(resource)
            },
            (None, None) => Err("set `resource` in the sink or in the rule's action".to_owned()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AwsService {
    Lambda,
    Sqs,
}

impl AwsService {
    pub(super) fn check_resource(self, resource: &str) -> Result<(), &'static str> {
        let is_fifo = matches!(
            resource.trim_end_matches('/').rsplit_once('.'),
            Some((_, "fifo"))
        );
        match self {
            Self::Sqs if !resource.contains("://") => {
                Err("must be the URL of a queue, not its name or ARN")
            },
            Self::Sqs if is_fifo => Err("must be a standard queue, not a FIFO queue"),
            Self::Lambda if resource.contains("://") => {
                Err("must be the name or ARN of a function, not a URL")
            },
            Self::Lambda | Self::Sqs => Ok(()),
        }
    }

    /// The name in host names and signatures.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Lambda => "lambda",
            Self::Sqs => "sqs",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MqttVersion {
    V311,
    V5,
}

/// Settings of a bridge to another MQTT broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bridge {
    pub address: Address,
    pub version: MqttVersion,
    /// Requests the retained messages at each connect. MQTT 3.1.1 always does.
    pub refresh_retained: bool,
    /// Prefix of the bridge's client IDs.
    pub client_id: Option<String>,
    pub username: Option<String>,
    pub password: Option<SecretText>,
    /// Topics forwarded to the remote broker.
    pub outbound: Vec<Mapping>,
    /// Topics received from the remote broker.
    pub inbound: Vec<Mapping>,
}
