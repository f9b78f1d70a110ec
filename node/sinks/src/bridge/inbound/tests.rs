//! The inbound direction against a scripted broker.

use std::{path::Path, sync::Arc};

use futures_util::future::{BoxFuture, ready};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};
use umbel_core::{
    ids::NodeId,
    sinks::{Address, MqttVersion, OverflowPolicy, Sink, SpoolLimits},
    time::Timestamp,
    topic::Limits,
};

use super::*;
use crate::{
    host::{DiskHeadroom, Host},
    stats::Stats,
};

const SPOOL: SpoolLimits = SpoolLimits {
    bytes_max: 1 << 20,
    when_full: OverflowPolicy::DropNewest,
};

fn bridge(port: u16, filters: &[&str]) -> Bridge {
    Bridge {
        address: Address {
            host: "127.0.0.1".to_owned(),
            port,
        },
        version: MqttVersion::V5,
        refresh_retained: false,
        client_id: None,
        username: None,
        password: None,
        outbound: Vec::new(),
        inbound: filters
            .iter()
            .map(|filter| Mapping {
                filter: Filter::parse(filter, &Limits::default()).unwrap(),
                strip: String::new(),
                prefix: String::new(),
            })
            .collect(),
    }
}

/// A node with a bridge to this port.
struct Node {
    port: u16,
    filters: &'static [&'static str],
    history: SharedHistory,
}

type SharedHistory = watch::Sender<Option<String>>;

impl Host for Node {
    fn node(&self) -> NodeId {
        NodeId(1)
    }

    fn now(&self) -> Timestamp {
        Timestamp::default()
    }

    fn disk_headroom(&self) -> DiskHeadroom {
        DiskHeadroom::Plenty
    }

    fn open(&self, _sink: Name) -> BoxFuture<'_, Result<DecryptedSink, String>> {
        let sink = Sink {
            streams: Vec::new(),
            topics: Vec::new(),
            is_paused: false,
            spool: SPOOL,
            target: Target::Mqtt(bridge(self.port, self.filters)),
            tls: None,
        };
        let cluster = "test".to_owned();
        Box::pin(ready(Ok(DecryptedSink {
            sink,
            cluster_name: cluster,
        })))
    }

    fn runs_inbound_bridges(&self) -> bool {
        true
    }

    fn shared_value<'a>(&'a self, _key: &'a str) -> BoxFuture<'a, Result<Option<String>, String>> {
        Box::pin(ready(Ok(self.history.borrow().clone())))
    }

    fn swap_shared_value<'a>(
        &'a self,
        _key: &'a str,
        expected: Option<String>,
        value: String,
    ) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(ready(
            Ok(self.history.send_replace(Some(value)) == expected),
        ))
    }

    fn publish(&self, _message: Message) -> BoxFuture<'_, Result<(), BridgePublishError>> {
        Box::pin(ready(Ok(())))
    }
}

/// The type and body of the next packet. The bridge sends none of 128 bytes or more here.
async fn next_packet(socket: &mut TcpStream) -> (u8, Vec<u8>) {
    let kind = socket.read_u8().await.unwrap() >> 4;
    let mut body = vec![0; socket.read_u8().await.unwrap().into()];
    socket.read_exact(&mut body).await.unwrap();
    (kind, body)
}

/// Ignores Receive Maximum, as Mosquitto 2.0.11 does, and expects one PUBACK for each message, in order.
async fn send_backlog(listener: TcpListener, count: u16) {
    const CONNACK: [u8; 5] = [0x20, 3, 0, 0, 0];
    const PUBACK: u8 = 4;
    let (mut socket, _) = listener.accept().await.unwrap();
    next_packet(&mut socket).await;
    let mut packets = CONNACK.to_vec();
    for id in 1..=count {
        let [high, low] = id.to_be_bytes();
        packets.extend([0x32, 7, 0, 1, b't', high, low, 0, b'x']);
    }
    socket.write_all(&packets).await.unwrap();
    let mut acknowledged = 0_u16;
    while acknowledged < count {
        if let (PUBACK, body) = next_packet(&mut socket).await {
            acknowledged += 1;
            assert!(body.starts_with(&acknowledged.to_be_bytes()));
        }
    }
}

#[tokio::test]
async fn a_backlog_beyond_receive_maximum_arrives_once_over_one_connection() {
    const BACKLOG: u16 = 4000;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let name: Name = "hub".parse().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let queue = open_queue(&name, &listener, folder.path(), &["t"]);
    tokio::select! {
        Err(why) = Box::pin(run_session(&name, &queue)) => panic!("the bridge disconnected: {why}"),
        () = send_backlog(listener, BACKLOG) => {},
    }
    assert_eq!(queue.stats.status().received, u64::from(BACKLOG));
    assert_eq!(queue.stats.is_receiving(), None, "no SUBACK has arrived");
}

fn open_queue(
    name: &Name,
    listener: &TcpListener,
    folder: &Path,
    filters: &'static [&'static str],
) -> Queue {
    open_node(name, listener, folder, filters, SharedHistory::new(None))
}

fn open_node(
    name: &Name,
    listener: &TcpListener,
    folder: &Path,
    filters: &'static [&'static str],
    history: SharedHistory,
) -> Queue {
    let port = listener.local_addr().unwrap().port();
    let host: Arc<dyn Host> = Arc::new(Node {
        port,
        filters,
        history,
    });
    let stats = Stats::new(name, Arc::clone(&host));
    Queue::new(folder, host, stats, SPOOL)
}

/// Parses filters. `|` separates the connections.
fn groups(text: &str) -> Vec<Vec<Filter>> {
    let parse = |filter: &str| Filter::parse(filter, &Limits::default()).unwrap();
    text.split('|')
        .map(|group| group.split_whitespace().map(parse).collect())
        .collect()
}

#[test]
fn an_edit_discards_only_messages_that_another_connection_publishes() {
    for (edited, topic, expected) in [
        ("+/b|a/+", "a/b", [false, true]),
        ("+/b +/x|a/+", "a/x", [true, false]),
        ("+/b +/x|a/#", "a/x", [true, false]),
        ("+/+", "a/x", [false, false]),
        ("+/+", "a/b", [false, true]),
        ("+/+", "c/d", [false, false]),
        ("a/+", "a/b", [false, true]),
    ] {
        let mut history = FilterHistory::default();
        history.push(groups("+/b|a/+"));
        history.push(groups(edited));
        let discarded = [0, 1].map(|index| history.is_duplicate(index, topic, &[]));
        assert_eq!(discarded, expected, "{edited}: {topic}");
    }
}

fn incoming(topic: &str, payload: &'static str, retain: bool) -> Publish {
    Publish {
        retain,
        ..Publish::new(topic, QoS::AtLeastOnce, payload, None)
    }
}

#[test]
fn a_311_message_replaces_or_clears_the_retained_one() {
    let mut topics = RetainedTopics::new(&Bridge {
        version: MqttVersion::V311,
        ..bridge(0, &["#"])
    });
    assert_eq!(
        topics.classify(&mut incoming("a", "old", true)),
        Disposition::SkipIfStored
    );
    for (topic, payload, expected) in [("a", "new", true), ("b", "Offline", false), ("c", "", true)]
    {
        let mut packet = incoming(topic, payload, false);
        assert_eq!(topics.classify(&mut packet), Disposition::Publish);
        assert_eq!(packet.retain, expected, "{topic}");
    }
    assert_eq!(
        topics.classify(&mut incoming("b", "Online", true)),
        Disposition::Publish
    );
}

#[test]
fn only_an_unchanged_replay_is_skipped() {
    let mut topics = RetainedTopics::new(&Bridge {
        refresh_retained: true,
        ..bridge(0, &["#"])
    });
    for topic in ["a", "b"] {
        assert_eq!(
            topics.classify(&mut incoming(topic, "Offline", true)),
            Disposition::Publish
        );
    }
    topics.is_subscribed = true;
    for (topic, payload, expected) in [
        ("a", "Online", Disposition::Publish),
        ("b", "Offline", Disposition::Skip),
        ("c", "400", Disposition::SkipIfStored),
        ("c", "400", Disposition::Publish),
    ] {
        assert_eq!(
            topics.classify(&mut incoming(topic, payload, true)),
            expected,
            "{topic}"
        );
    }
}

#[test]
fn an_edit_expects_a_replay_only_for_the_added_filter() {
    let mut history = FilterHistory::default();
    history.push(subscription_groups(&bridge(0, &["a/b", "c"]).inbound));
    let edited = bridge(0, &["+/+", "c"]);
    let mut topics = RetainedTopics::new(&edited);
    topics.added_filters = history
        .added_filters(&subscription_groups(&edited.inbound))
        .concat();
    topics.is_subscribed = true;

    for (topic, expected) in [
        ("a/b", Disposition::SkipIfStored),
        ("a/b", Disposition::Publish),
        ("c", Disposition::Publish),
    ] {
        assert_eq!(
            topics.classify(&mut incoming(topic, "toggle", true)),
            expected
        );
    }
}

#[test]
fn without_a_refresh_no_retained_command_is_skipped() {
    for (refresh_retained, filter) in [(false, "#"), (true, "$aws/#")] {
        let mut topics = RetainedTopics::new(&Bridge {
            refresh_retained,
            ..bridge(0, &[filter])
        });
        for (is_subscribed, topic) in [(false, "a"), (true, "a"), (true, "b")] {
            topics.is_subscribed = is_subscribed;
            assert_eq!(
                topics.classify(&mut incoming(topic, "toggle", true)),
                Disposition::Publish
            );
        }
    }
}

async fn accept(listener: &TcpListener) -> TcpStream {
    let (mut socket, _) = listener.accept().await.unwrap();
    next_packet(&mut socket).await;
    socket.write_all(&[0x20, 3, 0, 0, 0]).await.unwrap();
    socket
}

#[tokio::test]
async fn filters_share_a_connection_if_the_second_one_evicts_the_first() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let name: Name = "hub".parse().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let queue = open_queue(&name, &listener, folder.path(), &["a/+", "+/b"]);
    let broker = async {
        let first = accept(&listener).await;
        let _second = accept(&listener).await;
        drop(first);
        let (_, subscribe) = next_packet(&mut accept(&listener).await).await;
        let filters = String::from_utf8_lossy(&subscribe);
        assert!(filters.contains("a/+") && filters.contains("+/b"));
    };
    tokio::select! {
        Err(why) = Box::pin(run_session(&name, &queue)) => panic!("the bridge disconnected: {why}"),
        () = broker => {},
    }
}

#[tokio::test]
async fn another_node_drains_the_session_of_a_removed_filter() {
    const PUBACK: u8 = 4;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let name: Name = "hub".parse().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let (history, mut changes) = watch::channel(None);
    let former = open_node(
        &name,
        &listener,
        &folder.path().join("former"),
        &[],
        history.clone(),
    );
    store_filters(&former, "bridge/hub", groups("u|t")).await;
    changes.mark_unchanged();
    let queue = open_node(&name, &listener, folder.path(), &["t"], history);
    let broker = async {
        let mut first = accept(&listener).await;
        let mut second = accept(&listener).await;
        let (_, subscribe) = next_packet(&mut first).await;
        first
            .write_all(&[0x90, 4, subscribe[0], subscribe[1], 0, 1])
            .await
            .unwrap();
        second
            .write_all(&[0x32, 7, 0, 1, b't', 0, 1, 0, b'x'])
            .await
            .unwrap();
        while next_packet(&mut second).await.0 != PUBACK {}
        changes.changed().await.unwrap();
    };
    tokio::select! {
        Err(why) = Box::pin(run_session(&name, &queue)) => panic!("the bridge disconnected: {why}"),
        () = broker => {},
    }
    assert_eq!(queue.stats.status().received, 1);
}

#[tokio::test]
async fn a_bridge_is_receiving_only_if_the_broker_grants_a_filter() {
    const PUBACK: u8 = 4;
    for (code, is_receiving) in [(1, true), (0x87, false)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let name: Name = "hub".parse().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let queue = open_queue(&name, &listener, folder.path(), &["t"]);
        let broker = async {
            let mut socket = accept(&listener).await;
            let (_, subscribe) = next_packet(&mut socket).await;
            assert_eq!(
                subscribe.last().unwrap() >> 4,
                1,
                "Retain Handling requests a replay only for a new subscription"
            );
            let mut packets = vec![0x90, 4, subscribe[0], subscribe[1], 0, code];
            // The PUBACK of this message shows that the bridge has read the SUBACK.
            packets.extend([0x32, 7, 0, 1, b't', 0, 1, 0, b'x']);
            socket.write_all(&packets).await.unwrap();
            while next_packet(&mut socket).await.0 != PUBACK {}
        };
        tokio::select! {
            Err(why) = Box::pin(run_session(&name, &queue)) => panic!("the bridge disconnected: {why}"),
            () = broker => {},
        }
        assert_eq!(queue.stats.is_receiving(), Some(is_receiving));
    }
}
