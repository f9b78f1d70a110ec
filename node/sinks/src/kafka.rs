//! The Kafka sink, based on librdkafka.
//!
//! The producer is idempotent, so its own retries preserve order. It is replaced after any failure,
//! because a producer whose state the broker has lost never recovers.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, ClientContext,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    config::RDKafkaLogLevel,
    error::{KafkaError, RDKafkaErrorCode as Code},
    message::{Header, OwnedHeaders},
    producer::{DeliveryFuture, FutureProducer, FutureRecord, Producer as _},
};
use tokio::{runtime::Handle, sync::watch, task::spawn_blocking, time::sleep};
use umbel_core::sinks::{Format, Kafka, Tls};

use crate::{
    classify::ErrorClass,
    connection::{Connection, InFlightRecord, Outcome, SendError},
    f2, format,
    record::{Body, Record},
};

const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeouts of successive metadata requests. Each blocks a thread that shutdown waits for, so the
/// long ones come last.
const METADATA_TIMEOUTS_MILLIS: [u64; 5] = [1000, 1000, 2000, 3000, 3000];
/// librdkafka also reports "All brokers are down" when one address of a host fails and it is about
/// to try the next.
const BROKERS_DOWN_GRACE: Duration = Duration::from_secs(2);

const SETTINGS: [(&str, &str); 13] = [
    ("client.id", "umbel"),
    ("enable.idempotence", "true"),
    // Otherwise the batches after a rejected one are written, and overtake it.
    ("enable.gapless.guarantee", "true"),
    ("acks", "all"),
    // The Java client's partitioner, so that other clients can derive a device's partition from its
    // key.
    ("partitioner", "murmur2_random"),
    // The spool already forms batches, and the sink waits for each one.
    ("linger.ms", "5"),
    ("batch.size", "262144"),
    ("queue.buffering.max.messages", "1000000"),
    ("delivery.timeout.ms", "30000"),
    ("reconnect.backoff.max.ms", "2000"),
    ("socket.keepalive.enable", "true"),
    ("socket.nagle.disable", "true"),
    // An auto-created topic would lack our settings.
    ("allow.auto.create.topics", "false"),
];

/// Rejects settings that this build does not support. The error names the field.
pub(crate) fn check(target: &Kafka, tls: Option<&Tls>) -> Result<(), (&'static str, String)> {
    let has_scram = target
        .sasl
        .as_ref()
        .is_some_and(|sasl| sasl.mechanism != "PLAIN");
    let (field, feature, alternative) = match (tls, has_scram) {
        _ if cfg!(feature = "kafka-tls") => return Ok(()),
        (None, false) => return Ok(()),
        (Some(_), _) => (
            "tls",
            "TLS",
            "; or set `tls: false` if the network is trusted",
        ),
        (None, true) => ("sasl", "SCRAM", ""),
    };

    let detail = format!(
        "this program was built without {feature} for Kafka: install the package, or build it with `--features kafka-tls`{alternative}"
    );
    Err((field, detail))
}

/// Client context that tracks librdkafka's connection errors.
#[derive(Clone, Default)]
struct ConnectionMonitor {
    /// The last connection error.
    last_error: Arc<Mutex<Option<String>>>,
    /// All brokers are down, or the producer had a fatal error.
    is_down: watch::Sender<bool>,
}

impl ClientContext for ConnectionMonitor {
    fn log(&self, _level: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!(facility, message, "librdkafka");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let code = error.rdkafka_error_code();
        let mut last_error = self.last_error.lock();
        if code != Some(Code::AllBrokersDown) || last_error.is_none() {
            *last_error = Some(reason.to_owned());
        }
        if matches!(code, Some(Code::AllBrokersDown | Code::Fatal)) {
            self.is_down.send_replace(true);
        }
    }
}

impl ConnectionMonitor {
    /// Records that a broker responded.
    fn mark_up(&self) {
        self.is_down.send_if_modified(std::mem::take);
    }

    async fn wait_until_down(&self) {
        drop(self.is_down.subscribe().wait_for(|is_down| *is_down).await);
        sleep(BROKERS_DOWN_GRACE).await;
    }

    fn unreachable_message(&self) -> String {
        let last_error = self.last_error.lock().clone();
        let last_error = last_error.unwrap_or_else(|| "no answer in time".to_owned());
        format!("Kafka cannot be reached: {last_error}")
    }
}

/// Drops a librdkafka client on a blocking thread, because its destructor joins threads.
struct BackgroundDrop<T: Send + 'static>(Option<T>);

impl<T: Send + 'static> BackgroundDrop<T> {
    fn get(&self) -> &T {
        self.0.as_ref().expect("only `drop` takes the client")
    }
}

impl<T: Send + 'static> Drop for BackgroundDrop<T> {
    fn drop(&mut self) {
        let client = self.0.take();
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_blocking(move || drop(client));
        }
    }
}

/// The producer for one topic.
pub(crate) struct Producer {
    target: Kafka,
    client: BackgroundDrop<FutureProducer<ConnectionMonitor>>,
    monitor: ConnectionMonitor,
}

enum ProduceError {
    /// Caused by this record or by another one in the same request.
    Refused(String),
    Failed(String),
}

impl Producer {
    async fn new(target: Kafka, tls: Option<&Tls>) -> Result<Self, String> {
        check(&target, tls).map_err(|(_, detail)| detail)?;
        let monitor = ConnectionMonitor::default();
        let client = create(&config(&target, tls), monitor.clone()).await?;
        Ok(Self {
            target,
            client,
            monitor,
        })
    }

    /// Reads the metadata of the topic, without creating it.
    pub(crate) async fn test(target: Kafka, tls: Option<&Tls>) -> Result<String, String> {
        let producer = Self::new(target, tls).await?;
        let state = if producer.has_topic().await? {
            "exists"
        } else {
            "does not exist yet"
        };
        Ok(format!(
            "connected to Kafka; the topic `{}` {state}",
            producer.target.topic
        ))
    }

    /// Connects, and creates the topic if it is missing.
    pub(crate) async fn connect(target: Kafka, tls: Option<&Tls>) -> Result<Self, String> {
        let producer = Self::new(target, tls).await?;
        if !producer.has_topic().await? {
            producer
                .create_topic(&config(&producer.target, tls))
                .await?;
        }
        producer.monitor.mark_up();
        Ok(producer)
    }

    async fn has_topic(&self) -> Result<bool, String> {
        let topic = &self.target.topic;
        for timeout in METADATA_TIMEOUTS_MILLIS.map(Duration::from_millis) {
            let was_down = *self.monitor.is_down.borrow();
            let client = self.client.get().clone();
            let name = topic.clone();
            let lookup = spawn_blocking(move || {
                let metadata = client.client().fetch_metadata(Some(&name), timeout).ok()?;
                Some(metadata.topics().first()?.error().map(Code::from))
            });
            match lookup.await.map_err(|panic| panic.to_string())? {
                Some(None) => return Ok(true),
                Some(Some(Code::UnknownTopicOrPartition | Code::UnknownTopic)) => return Ok(false),
                Some(Some(code)) => {
                    return Err(format!("the topic `{topic}` cannot be used: {code}"));
                },
                None if was_down => break,
                None => {},
            }
        }
        Err(self.monitor.unreachable_message())
    }

    async fn create_topic(&self, config: &ClientConfig) -> Result<(), String> {
        let Kafka {
            topic,
            partitions,
            replicas,
            format,
            ..
        } = &self.target;
        let admin: BackgroundDrop<AdminClient<ConnectionMonitor>> =
            create(config, ConnectionMonitor::default()).await?;

        let result = {
            let replicas = TopicReplication::Fixed(replicas.map_or(-1, i32::from));
            let mut new_topic = NewTopic::new(topic, i32::from(*partitions), replicas);
            if *format == Format::F2Processed {
                new_topic = new_topic.set("cleanup.policy", "compact");
            }
            let options = AdminOptions::new()
                .request_timeout(Some(ADMIN_TIMEOUT))
                .operation_timeout(Some(ADMIN_TIMEOUT / 2));
            let topics = [new_topic];
            admin.get().create_topics(&topics, &options).await
        };

        let reason = match result.map(|mut results| results.pop()) {
            Ok(Some(Err((_, code)))) if code != Code::TopicAlreadyExists => code.to_string(),
            Err(error) => error.to_string(),
            Ok(_) => return Ok(()),
        };
        Err(format!(
            "the topic `{topic}` does not exist and cannot be created: {reason}"
        ))
    }

    /// Encodes a record as Kafka keys and values.
    fn encode(&self, record: &Record) -> Vec<(String, Vec<u8>)> {
        let texts = match (self.target.format, &record.body) {
            (Format::Plain, _) => return vec![(record.key(), format::raw_payload(record).into())],
            (Format::Umbel, _) => vec![(record.key(), format::umbel_json(record))],
            (Format::CloudEvents, _) => vec![(record.key(), format::cloud_event(record))],
            (Format::F2Raw, Body::Message(message)) => f2::raw(message).into_iter().collect(),
            (Format::F2Processed, Body::Report(report, topic)) => {
                f2::encode_processed(report, topic, record.row_ids.as_ref(), &self.target.ids)
            },
            (Format::F2Raw | Format::F2Processed, _) => Vec::new(),
        };
        texts
            .into_iter()
            .map(|(key, value)| (key, value.into_bytes()))
            .collect()
    }

    fn enqueue(&self, record: &Record) -> Result<Vec<DeliveryFuture>, KafkaError> {
        let id = record.id.to_string();
        let content_type = match self.target.format {
            Format::CloudEvents => format::CLOUD_EVENTS,
            Format::Plain => format::plain_content_type(record),
            Format::Umbel | Format::F2Raw | Format::F2Processed => "application/json",
        };
        let headers = [
            ("content-type", content_type),
            ("umbel-id", &id),
            ("umbel-late", "true"),
        ];
        let headers = headers.iter().take(2 + usize::from(record.is_late));

        let enqueue = |(key, value): (String, Vec<u8>)| {
            let headers = headers
                .clone()
                .fold(OwnedHeaders::new(), |owned, &(key, value)| {
                    owned.insert(Header {
                        key,
                        value: Some(value),
                    })
                });
            let message = FutureRecord::to(&self.target.topic)
                .key(&key)
                .payload(&value);
            let result = self.client.get().send_result(message.headers(headers));
            result.map_err(|(error, _)| error)
        };
        self.encode(record).into_iter().map(enqueue).collect()
    }

    async fn confirm(
        &self,
        enqueued: Result<Vec<DeliveryFuture>, KafkaError>,
    ) -> Result<Outcome, ProduceError> {
        let deliveries = enqueued.map_err(|error| self.classify_error(&error))?;
        if deliveries.is_empty() {
            return Ok(Outcome::Skipped);
        }

        for delivery in deliveries {
            let report = tokio::select! {
                biased;
                report = delivery => report.ok(),
                () = self.monitor.wait_until_down() => None,
            };
            let report =
                report.ok_or_else(|| ProduceError::Failed(self.monitor.unreachable_message()))?;
            report.map_err(|(error, _)| self.classify_error(&error))?;
        }
        self.monitor.mark_up();
        Ok(Outcome::Delivered)
    }

    fn classify_error(&self, error: &KafkaError) -> ProduceError {
        let code = error.rdkafka_error_code();
        let topic = &self.target.topic;
        let reason = code.map_or_else(|| error.to_string(), |code| code.to_string());
        let reason = format!("the topic `{topic}` did not accept a record: {reason}");
        if code.map(ErrorClass::from_kafka) == Some(ErrorClass::DeadLetter) {
            ProduceError::Refused(reason)
        } else {
            ProduceError::Failed(reason)
        }
    }

    async fn send_all(&self, items: &mut [InFlightRecord]) -> Result<(), SendError> {
        // A broker rejects all records of a request together, so resend those individually.
        let last_suspect = items.iter().rposition(|item| item.failures > 0);
        let suspect_count = last_suspect.map_or(0, |last_suspect| last_suspect + 1);
        let (suspects, remaining_items) = items.split_at_mut(suspect_count);
        for item in suspects {
            item.outcome = Some(match self.confirm(self.enqueue(&item.record)).await {
                Ok(outcome) => outcome,
                Err(ProduceError::Refused(reason)) => Outcome::Refused(reason),
                Err(ProduceError::Failed(reason)) => return Err(reason.into()),
            });
        }

        let enqueued: Vec<_> = remaining_items
            .iter()
            .map(|item| self.enqueue(&item.record))
            .collect();
        let mut rejection = None;
        for (item, enqueued) in remaining_items.iter_mut().zip(enqueued) {
            let is_enqueued = enqueued.is_ok();
            match self.confirm(enqueued).await {
                // It is sent again, so that it stays behind the rejected ones.
                Ok(Outcome::Delivered) if rejection.is_some() => {},
                Ok(outcome) => item.outcome = Some(outcome),
                Err(ProduceError::Refused(reason)) if !is_enqueued => {
                    item.outcome = Some(Outcome::Refused(reason));
                },
                Err(ProduceError::Refused(reason)) => {
                    item.failures = 1;
                    item.record.is_late = true;
                    rejection = Some(reason);
                },
                // All later records are resent too, so that each device's latest record arrives
                // last.
                Err(ProduceError::Failed(reason)) => return Err(reason.into()),
            }
        }
        rejection.map_or(Ok(()), |reason| Err(reason.into()))
    }
}

impl Connection for Producer {
    fn batch_max(&self) -> usize {
        4000
    }

    fn linger(&self) -> Duration {
        Duration::from_millis(20)
    }

    fn send<'a>(
        &'a mut self,
        items: &'a mut [InFlightRecord],
    ) -> BoxFuture<'a, Result<(), SendError>> {
        Box::pin(self.send_all(items))
    }

    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.monitor.wait_until_down())
    }
}

/// Creates a client on a blocking thread, because that starts threads and reads certificates.
async fn create<T>(
    config: &ClientConfig,
    monitor: ConnectionMonitor,
) -> Result<BackgroundDrop<T>, String>
where
    T: rdkafka::config::FromClientConfigAndContext<ConnectionMonitor> + Send + 'static,
{
    let config = config.clone();
    let result = spawn_blocking(move || config.create_with_context(monitor)).await;
    match result.map_err(|panic| panic.to_string())? {
        Ok(client) => Ok(BackgroundDrop(Some(client))),
        // The library's message would reveal the value.
        Err(KafkaError::ClientConfig(_, _, key, _)) => {
            Err(format!("librdkafka does not accept `{key}`"))
        },
        Err(error) => Err(error.to_string()),
    }
}

fn config(target: &Kafka, tls: Option<&Tls>) -> ClientConfig {
    let mut config = ClientConfig::new();
    for (key, value) in SETTINGS {
        config.set(key, value);
    }

    let brokers: Vec<_> = target.brokers.iter().map(ToString::to_string).collect();
    let protocol = match (&target.sasl, tls) {
        (None, None) => "plaintext",
        (None, Some(_)) => "ssl",
        (Some(_), None) => "sasl_plaintext",
        (Some(_), Some(_)) => "sasl_ssl",
    };
    config
        .set("bootstrap.servers", brokers.join(","))
        .set("compression.type", target.compression)
        .set("security.protocol", protocol);

    if let Some(sasl) = &target.sasl {
        config
            .set("sasl.mechanism", sasl.mechanism)
            .set("sasl.username", &sasl.username)
            .set("sasl.password", sasl.password.expose());
    }
    if let Some(Tls { ca, identity }) = tls {
        config
            .set("enable.ssl.certificate.verification", "true")
            .set("ssl.endpoint.identification.algorithm", "https");
        if let Some(ca) = ca {
            config.set("ssl.ca.pem", ca);
        }
        if let Some((chain, key)) = identity {
            config
                .set("ssl.certificate.pem", chain)
                .set("ssl.key.pem", key.expose());
        }
    }
    config
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rdkafka::{
        mocking::MockCluster,
        types::{RDKafkaApiKey, RDKafkaRespErr},
    };
    use tokio::time::Instant;
    use umbel_core::{
        message::{Message, Qos},
        sinks::{Address, NumericIds},
        time::Timestamp,
    };

    use super::*;
    use crate::record::RecordId;

    /// A record that is too large to share a batch.
    fn item(number: u64) -> InFlightRecord {
        let (topic, payload) = ("meter".to_owned(), Bytes::from(vec![b'x'; 200_000]));
        let message = Message::from_cluster(topic, payload, Qos::AtLeastOnce, Timestamp::default());
        InFlightRecord {
            spool_number: number,
            bytes: Bytes::new(),
            record: Record {
                id: RecordId { run_id: 1, number },
                is_late: false,
                body: Body::Message(message),
                row_ids: None,
            },
            failures: 0,
            sent_at: Instant::now(),
            failure_history: None,
            is_ahead: false,
            outcome: None,
        }
    }

    #[tokio::test]
    async fn records_behind_a_rejected_batch_are_sent_again_after_it() {
        let broker = MockCluster::new(1).unwrap();
        broker.create_topic("fleet", 1, 1).unwrap();
        let address = broker.bootstrap_servers();
        let (host, port) = address.rsplit_once(':').unwrap();
        let target = Kafka {
            brokers: vec![Address {
                host: host.to_owned(),
                port: port.parse().unwrap(),
            }],
            topic: "fleet".to_owned(),
            partitions: 1,
            replicas: None,
            format: Format::Umbel,
            compression: "snappy",
            ids: NumericIds::default(),
            sasl: None,
        };
        assert_eq!(
            config(&target, None).get("compression.type"),
            Some("snappy")
        );

        let mut items: Vec<_> = (0..3).map(item).collect();
        let too_large = RDKafkaRespErr::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE;
        broker.request_errors(RDKafkaApiKey::Produce, &[too_large]);

        let producer = Producer::connect(target.clone(), None).await.unwrap();
        assert!(producer.send_all(&mut items).await.is_err());
        assert!(items.iter().all(|item| item.outcome.is_none()));

        let producer = Producer::connect(target, None).await.unwrap();
        assert!(producer.send_all(&mut items).await.is_ok());
        assert!(
            items
                .iter()
                .all(|item| item.outcome == Some(Outcome::Delivered))
        );
    }
}
