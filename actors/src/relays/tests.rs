//! Relayed presence in a cluster, from the published message to the record.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt as _;
use umbel_core::{
    device::{DisconnectReason, Presence, Relay, RelayStatus, RelayedMessage, Signal},
    ids::{ClientId, NodeId, SessionEpoch},
    message::{Message, Qos},
    profiles::Profile,
    streams::{Author, SinkPort, SpoolFuture, StreamOutput},
    time::Timestamp,
};

use super::rpc::{CheckRelays, RecordRelayed};
use crate::{
    Urgency,
    heartbeats::{
        cluster_tests::hex,
        rpc::{HeartbeatRequest, HeartbeatResponse},
    },
    profiles::Committed,
    rpc::Rpc as _,
    tests::{client, connect_request, device, eventually, router::net::TestCluster},
};

const PLUG: &str = "zb-plug";

/// Node 3 owns all shards.
async fn cluster(heartbeat: Option<Duration>) -> Arc<TestCluster> {
    let net = TestCluster::new(3).await;
    let mut profile = Profile::shipped("zigbee2mqtt").unwrap();
    profile.heartbeat_interval = heartbeat;
    for node in 1..=3 {
        net.router(node)
            .set_profiles(std::iter::once(profile.clone()).collect());
    }
    net
}

async fn connect_hub(net: &TestCluster, node: u64) -> SessionEpoch {
    net.connect(node, "hub", connect_request(None))
        .await
        .unwrap()
}

fn publish(
    net: &TestCluster,
    publisher: &str,
    epoch: SessionEpoch,
    topic: &str,
    payload: &'static str,
) -> Option<Committed> {
    let topic = format!("zigbee2mqtt/{topic}");
    let message = Message {
        publisher: Some(client(publisher)),
        epoch,
        retain: true,
        ..Message::from_cluster(
            topic,
            payload.into(),
            Qos::AtLeastOnce,
            Timestamp::default(),
        )
    };
    net.router(1)
        .tap(&message, Author::Trusted, Urgency::Now)
        .committed
}

async fn announce(net: &TestCluster, publisher: &str, epoch: SessionEpoch) {
    let committed = publish(net, publisher, epoch, "plug/availability", "online");
    committed.unwrap().await.unwrap();
    assert_eq!(net.presence(1, PLUG).await, Presence::Online);
}

#[tokio::test]
async fn a_new_owner_follows_the_relay_through_a_disconnect_and_a_reconnect() {
    let net = cluster(None).await;
    let epoch = connect_hub(&net, 1).await;
    announce(&net, "hub", epoch).await;

    let owner = net.kill(3);
    net.set_all_owners(Some(2));
    net.confirm_dead(&owner);
    net.wait_until_served().await;
    assert_eq!(net.presence(1, PLUG).await, Presence::Online);

    let updates = || net.count("$aws/things/zb-plug/shadow/update/documents");
    let reason = DisconnectReason::KeepAliveTimeout;
    net.disconnect(1, "hub", epoch, reason).await.unwrap();
    net.wait_for_presence(1, PLUG, Presence::Offline).await;
    assert_eq!(
        net.view(1, PLUG).await.unwrap().record.reason.as_str(),
        reason.as_str()
    );
    eventually("the shadow shows the disconnect", || updates() == 2).await;

    connect_hub(&net, 1).await;
    net.wait_for_presence(1, PLUG, Presence::Online).await;
    eventually("the shadow shows the reconnect", || updates() == 3).await;
}

#[tokio::test]
async fn a_new_owner_repeats_a_lost_shadow_update() {
    let net = cluster(None).await;
    let epoch = connect_hub(&net, 1).await;
    announce(&net, "hub", epoch).await;
    let updates = || net.count("$aws/things/zb-plug/shadow/update/documents");

    // Without the profile, the owner changes only the record.
    net.router(3)
        .set_profiles(std::iter::empty::<Profile>().collect());
    net.disconnect(1, "hub", epoch, DisconnectReason::ConnectionLost)
        .await
        .unwrap();
    net.wait_for_presence(1, PLUG, Presence::Offline).await;
    assert_eq!(updates(), 1);

    let owner = net.kill(3);
    net.set_all_owners(Some(2));
    net.confirm_dead(&owner);
    eventually("the shadow shows the disconnect", || updates() == 2).await;
}

#[tokio::test]
async fn devices_share_the_grace_period_of_a_relay_that_loses_its_gateway() {
    let net = cluster(None).await;
    announce(&net, "hub", connect_hub(&net, 1).await).await;
    let disconnects = || net.count("$aws/events/presence/disconnected/zb-plug");

    net.confirm_dead(&net.kill(1));
    net.wait_for_presence(3, PLUG, Presence::Stale).await;
    connect_hub(&net, 2).await;
    net.wait_for_presence(3, PLUG, Presence::Online).await;
    assert_eq!(disconnects(), 0);

    net.confirm_dead(&net.kill(2));
    net.wait_for_presence(3, PLUG, Presence::Stale).await;
    net.clock.advance(Duration::from_secs(31));
    net.wait_for_presence(3, PLUG, Presence::Offline).await;
    eventually("the disconnect is published", || disconnects() == 1).await;
}

#[tokio::test]
async fn a_daily_heartbeat_expires_after_three_days() {
    let net = cluster(Some(Duration::from_hours(24))).await;
    announce(&net, "http", SessionEpoch::default()).await;
    let slot = net
        .router(3)
        .local()
        .shard(&client(PLUG))
        .find(&client(PLUG));
    assert_eq!(
        slot.unwrap().heartbeat_timeout(),
        Some(Duration::from_hours(72))
    );

    net.clock.advance(Duration::from_hours(73));
    net.wait_for_presence(1, PLUG, Presence::Offline).await;
}

#[derive(Default)]
struct Bridge {
    is_down: AtomicBool,
    is_unmapped: AtomicBool,
}

impl SinkPort for Bridge {
    fn offer(&self, _: StreamOutput<'_>) -> Option<SpoolFuture> {
        None
    }

    fn tap(&self, _: &Message) -> Option<SpoolFuture> {
        None
    }

    fn is_bridge_connected(&self, _: &ClientId) -> Option<bool> {
        Some(!self.is_down.load(Ordering::SeqCst))
    }

    fn bridge_maps_to(&self, _: &ClientId, topic: &str) -> Option<bool> {
        Some(!(topic.ends_with("/availability") && self.is_unmapped.load(Ordering::SeqCst)))
    }
}

#[tokio::test]
async fn devices_follow_the_connection_and_the_mappings_of_a_bridge() {
    let net = cluster(None).await;
    let bridge = Arc::new(Bridge::default());
    for node in [1, 3] {
        net.router(node)
            .attach_sinks(Arc::clone(&bridge) as Arc<dyn SinkPort>);
    }
    announce(&net, "$bridge/home", SessionEpoch::default()).await;

    for fault in [&bridge.is_down, &bridge.is_unmapped] {
        for presence in [Presence::Offline, Presence::Online] {
            fault.store(presence == Presence::Offline, Ordering::SeqCst);
            net.wait_for_presence(1, PLUG, presence).await;
        }
    }
}

#[tokio::test]
async fn devices_behind_another_broker_follow_their_status_device() {
    let net = cluster(None).await;
    net.router(3).attach_sinks(Arc::new(Bridge::default()));
    let epoch = SessionEpoch::default();
    announce(&net, "$bridge/home", epoch).await;

    for presence in [Presence::Offline, Presence::Online] {
        let committed = publish(
            &net,
            "$bridge/home",
            epoch,
            "bridge/state",
            presence.as_str(),
        );
        committed.unwrap().await.unwrap();
        net.wait_for_presence(1, PLUG, presence).await;
    }
}

#[tokio::test]
async fn frequent_metrics_from_one_connection_skip_the_owner() {
    let net = cluster(None).await;
    let epoch = connect_hub(&net, 1).await;
    announce(&net, "hub", epoch).await;
    let needs_owner = || publish(&net, "hub", epoch, "plug", r#"{"power":1}"#).is_some();

    assert!(!needs_owner());
    net.clock.advance(Duration::from_secs(2));
    assert!(needs_owner());
}

#[tokio::test]
async fn a_message_that_changes_nothing_does_not_wait_for_a_busy_device() {
    let net = cluster(None).await;
    let epoch = connect_hub(&net, 1).await;
    announce(&net, "hub", epoch).await;
    let router = net.router(3);
    let request = RecordRelayed {
        device: device(PLUG),
        message: RelayedMessage {
            relay: Some(Relay {
                client: client("hub"),
                epoch: Some(epoch),
            }),
            signal: Signal::Activity {
                ends_offline: false,
            },
            timeout: None,
            principal: "hub".to_owned(),
            is_persistent: true,
            status_device: None,
            bridged_topic: None,
        },
    };
    let report = || request.clone().handle(router.local(), NodeId(1));
    report().await.unwrap();

    net.ledger.hold();
    let plug = device(PLUG);
    let edit = router.set_attributes(&plug, r#"{"region":"north"}"#.into(), None);
    let report_during_edit = async {
        eventually("the edit waits", || net.ledger.held_proposal_count() > 0).await;
        assert_eq!(report().now_or_never(), Some(Ok(true)));
        net.ledger.release();
    };
    tokio::join!(edit, report_during_edit).0.unwrap();
}

#[tokio::test]
async fn a_check_skips_an_awaited_relay_that_is_still_disconnected() {
    let net = cluster(None).await;
    let epoch = connect_hub(&net, 1).await;
    net.disconnect(1, "hub", epoch, DisconnectReason::ConnectionLost)
        .await
        .unwrap();
    let check = CheckRelays {
        relays: Vec::new(),
        offline_device_relays: vec![Relay {
            client: client("hub"),
            epoch: Some(epoch),
        }],
    };
    assert_eq!(
        check.handle(net.router(3).local(), NodeId(1)).await,
        Ok(Vec::new())
    );
}

#[tokio::test]
async fn the_index_lists_each_watch_once_with_its_own_devices() {
    let net = cluster(None).await;
    announce(&net, "hub", connect_hub(&net, 1).await).await;
    let first = net
        .view(1, PLUG)
        .await
        .unwrap()
        .record
        .relay_watch()
        .unwrap();
    let mut second = first.clone();
    second.relay.client = client("other");

    let index = super::watches::RelayWatches::default();
    for (id, watch) in [("a", &first), ("b", &first), ("c", &first), ("b", &second)] {
        index.set(&client(id), Some(watch.clone()));
    }
    assert_eq!(index.devices(&first, 9), [client("a"), client("c")]);
    assert_eq!(index.devices(&second, 9), [client("b")]);
    assert_eq!(index.page(None, 9), [first, second]);
}

#[test]
fn relay_rpc_encoding_is_stable() {
    let relay = Relay {
        client: client("r"),
        epoch: Some(SessionEpoch(5)),
    };
    let record = RecordRelayed {
        device: device("d"),
        message: RelayedMessage {
            relay: Some(relay.clone()),
            signal: Signal::Online { is_retained: true },
            timeout: None,
            principal: "p".to_owned(),
            is_persistent: false,
            status_device: None,
            bridged_topic: None,
        },
    };
    let check = CheckRelays {
        relays: vec![relay.clone()],
        offline_device_relays: Vec::new(),
    };
    let statuses = vec![(relay, RelayStatus::GONE)];
    assert_eq!(
        hex(&HeartbeatRequest::Relayed(record)),
        "03016401017201050101000170000000"
    );
    assert_eq!(hex(&HeartbeatRequest::CheckRelays(check)), "04010172010500");
    assert_eq!(hex(&HeartbeatResponse::Relayed(true)), "0301");
    assert_eq!(
        hex(&HeartbeatResponse::Relays(statuses)),
        "040101720105020504"
    );
}
