//! Devices without a connection in a cluster: heard through any node, offline once, and not because an owner died.

use std::time::Duration;

use umbel_core::{
    cluster::Release,
    device::{DisconnectReason, Heartbeat, Presence, Speaker},
    time::Timestamp,
};
use umbel_storage::codec;

use super::{
    rpc::{
        AnnouncePresence, GetLastHeartbeat, HeartbeatRequest, HeartbeatResponse, RecordHeartbeat,
    },
    tests::own,
};
use crate::{
    Configuration, LastWords, Noted, Refused,
    tests::{device, eventually, hello, router::net::Net},
};

async fn beat(net: &Net, node: u64, id: &str) {
    let noted = net.router(node).heartbeat(&device(id), own(), None).await;
    assert_eq!(noted, Ok(Some(Noted::default())));
}

fn gone(net: &Net, id: &str) -> usize {
    net.count(&format!("$aws/events/presence/disconnected/{id}"))
}

#[tokio::test]
async fn a_heartbeat_at_any_node_costs_a_message_at_most_and_no_commit() {
    let net = Net::new(3).await;
    beat(&net, 1, "d").await;
    assert_eq!(net.presence(2, "d").await, Presence::Online);
    net.refuse_after(0);
    let before = net.asked("heartbeats");
    for node in 1..=3 {
        beat(&net, node, "d").await;
    }
    assert_eq!(net.asked("heartbeats") - before, 2, "node 3 is the owner");
}

#[tokio::test]
async fn silence_is_told_once_and_in_time() {
    let net = Net::new(3).await;
    beat(&net, 1, "d").await;
    net.clock.advance(Duration::from_mins(1));
    beat(&net, 2, "d").await;
    net.clock.advance(Duration::from_secs(89));
    net.looked().await;
    assert_eq!(net.presence(1, "d").await, Presence::Online);
    net.clock.advance(Duration::from_secs(2));
    net.becomes(1, "d", Presence::Offline).await;
    eventually("watchers hear of it", || gone(&net, "d") == 1).await;
    net.clock.advance(Duration::from_mins(10));
    net.looked().await;
    assert_eq!(gone(&net, "d"), 1);
}

#[tokio::test]
async fn nobody_flaps_when_an_owner_dies() {
    let net = Net::new(3).await;
    let names: Vec<_> = (0..20).map(|number| format!("d{number}")).collect();
    for id in &names {
        beat(&net, 1, id).await;
    }
    net.clock.advance(Duration::from_secs(80));
    net.looked().await;
    let owner = net.kill(3);
    net.give_all(None);
    let refused = net.router(1).heartbeat(&device("d0"), own(), None).await;
    assert_eq!(refused, Err(Refused::Unavailable), "nobody owns it");
    net.give_all(Some(2));
    net.gone(&owner);
    net.settled().await;
    net.clock.advance(Duration::from_secs(80));
    net.looked().await;
    let (here, silent) = names.split_at(10);
    for id in here {
        beat(&net, 1, id).await;
    }
    for id in &names {
        assert_eq!(net.presence(1, id).await, Presence::Online, "{id}");
    }
    net.clock.advance(Duration::from_secs(11));
    for id in silent {
        net.becomes(1, id, Presence::Offline).await;
    }
    for id in here {
        assert_eq!(net.presence(1, id).await, Presence::Online, "{id}");
        assert_eq!(gone(&net, id), 0, "{id}");
    }
}

#[tokio::test]
async fn an_open_connection_decides_though_heartbeats_come_or_stop() {
    let net = Net::new(2).await;
    beat(&net, 1, "d").await;
    let epoch = net.connect(1, "d", hello(None)).await.expect("admitted");
    net.clock.advance(Duration::from_mins(10));
    net.looked().await;
    assert_eq!(net.presence(1, "d").await, Presence::Online);
    beat(&net, 1, "d").await;
    let why = DisconnectReason::ClientInitiated;
    net.leave(1, "d", epoch, why).await.expect("recorded");
    assert_eq!(net.presence(1, "d").await, Presence::Offline);
    beat(&net, 1, "d").await;
    assert_eq!(net.presence(1, "d").await, Presence::Online);
}

#[tokio::test]
async fn no_heartbeat_is_taken_as_long_as_a_member_would_never_miss_the_next() {
    let net = Net::new(2).await;
    net.site(1).nodes.set_oldest_release(Release::FIRST);
    let refused = net.router(1).heartbeat(&device("d"), own(), None).await;
    assert_eq!(refused, Err(Refused::Unavailable));
    assert_eq!(net.router(1).last_words(&device("d")).await, Ok(None));
    assert_eq!(net.asked("heartbeats"), 0);
}

#[tokio::test]
async fn any_node_shows_what_a_device_said() {
    let net = Net::new(2).await;
    let said = Some(r#"{"cpu":1}"#.to_owned());
    let noted = net.router(1).heartbeat(&device("d"), own(), said).await;
    noted.expect("noted");
    for node in [1, 2] {
        let words = net.router(node).last_words(&device("d")).await;
        let words = words.expect("read").expect("some");
        assert_eq!(words.said, r#"{"cpu":1}"#);
    }
}

pub(crate) fn hex(message: &impl serde::Serialize) -> String {
    let bytes = codec::encode(1, message).expect("encodes");
    hex::encode(&bytes[1..])
}

#[test]
fn what_nodes_say_about_heartbeats_keeps_its_bytes() {
    let heartbeat = Heartbeat {
        principal: "p".to_owned(),
        ip: "i".to_owned(),
        speaker: Speaker::Itself,
    };
    let asks = [
        HeartbeatRequest::Record(RecordHeartbeat {
            device: device("d"),
            heartbeat,
            said: Some("{}".to_owned()),
        }),
        HeartbeatRequest::GetLast(GetLastHeartbeat {
            device: device("d"),
        }),
        HeartbeatRequest::Announce(AnnouncePresence {
            device: device("d"),
            announcement: umbel_core::device::Announcement {
                is_online: true,
                through: Some(umbel_core::ids::SessionEpoch(5)),
            },
        }),
    ];
    let configuration = Configuration {
        version: Some("v1".to_owned()),
        is_waiting: true,
    };
    let told = [
        HeartbeatResponse::Recorded(Some(Noted {
            configuration,
            is_unkept: true,
        })),
        HeartbeatResponse::Last(Some(LastWords {
            at: Timestamp::from_millis(5),
            said: "{}".to_owned(),
        })),
        HeartbeatResponse::Announced(()),
    ];
    assert_eq!(
        asks.map(|ask| hex(&ask)),
        ["000164017001690201027b7d", "010164", "020164010105"]
    );
    assert_eq!(
        told.map(|told| hex(&told)),
        ["0001010276310101", "010105027b7d", "02"]
    );
}
