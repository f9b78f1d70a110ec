//! A Kafka consumer for the tests of sinks and controllers.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    message::Headers as _,
};
use serde_json::Value;
use umbel_tests::{TEST_TIMEOUT, eventually};

#[derive(Debug)]
pub(crate) struct Consumed {
    pub(crate) partition: i32,
    pub(crate) key: String,
    pub(crate) value: Value,
    pub(crate) headers: BTreeMap<String, String>,
}

/// The first records of a topic, those of each partition in their order.
pub(crate) fn consume(broker: SocketAddr, topic: &str, count: usize) -> Vec<Consumed> {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", broker.to_string())
        .set("group.id", "test");
    let consumer: BaseConsumer = config.set("enable.auto.commit", "false").create().unwrap();
    let metadata = consumer.fetch_metadata(Some(topic), TEST_TIMEOUT).unwrap();
    let mut partitions = TopicPartitionList::new();
    for partition in metadata.topics()[0].partitions() {
        partitions
            .add_partition_offset(topic, partition.id(), Offset::Offset(0))
            .unwrap();
    }
    consumer.assign(&partitions).unwrap();
    let text = |bytes: Option<&[u8]>| String::from_utf8(bytes.unwrap().to_vec()).unwrap();
    let mut records = Vec::new();
    eventually(format!("{count} records in {topic}"), || {
        while let Some(record) = consumer.poll(Duration::from_millis(20)) {
            let record = record.unwrap();
            let headers = record.headers().unwrap().iter();
            records.push(Consumed {
                partition: record.partition(),
                key: text(record.key()),
                value: text(record.payload()).parse().unwrap(),
                headers: headers
                    .map(|header| (header.key.to_owned(), text(header.value)))
                    .collect(),
            });
        }
        (records.len() >= count).then_some(())
    });
    records
}
