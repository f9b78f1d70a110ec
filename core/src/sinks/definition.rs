//! What people say of a sink, once it is checked.

use std::{collections::BTreeMap, fmt, net::IpAddr, time::Duration};

use super::Mapping;
use crate::topic::Filter;

/// A sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sink {
    /// The streams whose reports it gets; `*` stands for all.
    pub streams: Vec<String>,
    /// The messages that it gets as they were published.
    pub topics: Vec<Filter>,
    /// Whether it only fills its spool.
    pub is_paused: bool,
    /// Its spool on each node.
    pub spool: SpoolLimits,
    /// Where it delivers.
    pub target: Target,
    /// How the connection is protected, if it is.
    pub tls: Option<Tls>,
}

impl Sink {
    /// Whether it gets the reports of a stream, which may name it or be named by it.
    pub fn takes_stream(&self, stream: &str, is_named_by_it: bool) -> bool {
        let takes_reports = match &self.target {
            Target::Kafka(kafka) => kafka.format != Format::F2Raw,
            Target::Postgres(_) | Target::Webhook(_) => true,
            Target::Mqtt(_) => false,
        };
        let names = |named: &String| named == stream || named == "*";
        let is_of_controllers = match &self.target {
            Target::Kafka(kafka) => kafka.format == Format::F2Processed,
            Target::Postgres(postgres) => postgres.ids.is_some(),
            Target::Webhook(_) | Target::Mqtt(_) => false,
        };
        let is_usual =
            is_of_controllers && self.streams.is_empty() && stream == crate::streams::F2_SENSORS;
        takes_reports && (is_named_by_it || is_usual || self.streams.iter().any(names))
    }

    /// Whether it gets the messages of a topic.
    pub fn takes_topic(&self, topic: &str) -> bool {
        self.topics.iter().any(|filter| filter.matches(topic))
    }
}

/// The bound of a spool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpoolLimits {
    /// Most bytes on disk.
    pub bytes_max: u64,
    /// What goes when there would be more.
    pub when_full: WhenFull,
}

/// What a full spool loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// What has waited longest.
    DropOldest,
    /// What comes.
    DropNewest,
}

/// The server of a sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A topic of Kafka.
    Kafka(Kafka),
    /// Tables of Postgres.
    Postgres(Postgres),
    /// An HTTP endpoint.
    Webhook(Webhook),
    /// Another MQTT broker.
    Mqtt(Bridge),
}

/// A secret, plain or sealed. It is not printed.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretText(String);

impl SecretText {
    /// Wraps a text.
    pub fn new(text: &str) -> Self {
        Self(text.to_owned())
    }

    /// The text.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// TLS towards a server. Its certificate and name are always verified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// Who signed its certificate, as PEM; without it the system's authorities.
    pub ca: Option<String>,
    /// Our certificate and its key, as PEM.
    pub identity: Option<(String, SecretText)>,
}

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl Address {
    /// Whether it is this machine.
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

/// What records look like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Ours, with a version.
    Umbel,
    /// `CloudEvents` 1.0, structured.
    CloudEvents,
    /// `raw-iot-data` of the pipeline of F2 controllers.
    F2Raw,
    /// Its `processed-iot-data`, and its table `decoded_data`.
    F2Processed,
}

/// The numbers that the pipeline of F2 controllers has for devices and data points.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NumericIds {
    /// By device, or by `device/connector/component`.
    pub devices: BTreeMap<String, i32>,
    /// By metric, or by `stream/metric`.
    pub datapoints: BTreeMap<String, i32>,
}

/// A topic of Kafka.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kafka {
    /// Where to ask for the cluster.
    pub brokers: Vec<Address>,
    /// The topic.
    pub topic: String,
    /// Partitions of a topic that we make.
    pub partitions: u16,
    /// Its copies; without a number the broker chooses.
    pub replicas: Option<u16>,
    /// What records look like.
    pub format: Format,
    /// For [`Format::F2Processed`].
    pub ids: NumericIds,
    /// How we log in.
    pub sasl: Option<Sasl>,
}

/// A login at Kafka.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sasl {
    /// As Kafka calls it.
    pub mechanism: &'static str,
    /// Who.
    pub username: String,
    /// The proof.
    pub password: SecretText,
}

/// Tables of Postgres.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Postgres {
    /// The server.
    pub address: Address,
    /// The database.
    pub database: String,
    /// Who logs in.
    pub username: String,
    /// The proof.
    pub password: Option<SecretText>,
    /// Where the tables are: small letters, digits and `_`.
    pub schema: String,
    /// With them the table is that of the pipeline of F2 controllers.
    pub ids: Option<NumericIds>,
    /// How long rows stay; without it for ever.
    pub retention: Option<Duration>,
    /// When `TimescaleDB` compresses them.
    pub compress_after: Duration,
}

/// An HTTP endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Webhook {
    /// Where to post.
    pub url: String,
    /// What signs requests.
    pub secret: Option<SecretText>,
    /// The value of the header `Authorization`.
    pub authorization: Option<SecretText>,
    /// How often a record is tried that the server fails on, before it is a dead letter.
    pub attempts: u32,
}

/// Another MQTT broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bridge {
    /// Where it is.
    pub address: Address,
    /// How the ids of our connections begin.
    pub client_id: Option<String>,
    /// Who logs in.
    pub username: Option<String>,
    /// The proof.
    pub password: Option<SecretText>,
    /// From here to there.
    pub outbound: Vec<Mapping>,
    /// From there to here.
    pub inbound: Vec<Mapping>,
}
