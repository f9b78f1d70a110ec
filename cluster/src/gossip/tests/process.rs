//! Gossip tests on real sockets.

use std::{net::SocketAddr, time::Duration};

use tokio::{net::UdpSocket, time::timeout};
use umbel_core::ids::NodeId;
use umbel_storage::nodes::Boot;

use super::super::*;

async fn start(node: u64, seeds: Vec<String>) -> Gossip {
    start_at(node, seeds, "127.0.0.1:0".parse().unwrap()).await
}

async fn start_at(node: u64, seeds: Vec<String>, any: SocketAddr) -> Gossip {
    Gossip::start(GossipConfig {
        identity: Identity {
            node: NodeId(node),
            boot: Boot(1),
            renewals: 0,
            link_address: any,
            gossip_address: any,
            roles: 1,
            zone: "a".to_owned(),
            version: [0, 1, 0],
        },
        bind: any,
        seeds,
        keys: Keys::new(
            Key {
                id: 1,
                secret: [3; SECRET_BYTES],
            },
            Vec::new(),
        ),
        cluster_id: "c".to_owned(),
        settings: Settings::default(),
    })
    .await
    .unwrap()
}

async fn until(gossip: &Gossip, state: impl Fn(&[Member]) -> bool) {
    let mut members = gossip.members();
    let seen = members.wait_for(|members| state(members));
    timeout(Duration::from_secs(30), seen)
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test]
async fn nodes_discover_each_other_by_name_and_detect_a_leave() {
    let first = start(1, Vec::new()).await;
    let seed = format!("localhost:{}", first.local_addr().port());
    let second = start(2, vec![seed.clone()]).await;
    let third = start(3, vec![seed, "not-a-name.invalid:1".to_owned()]).await;
    for gossip in [&first, &second, &third] {
        until(gossip, |m| m.len() == 2 && m.iter().all(|m| m.alive)).await;
    }
    third.shutdown().await;
    for gossip in [&first, &second] {
        until(gossip, |m| m.iter().any(|m| m.node.0 == 3 && !m.alive)).await;
    }
    // An unshared key isolates a node, and a shared key brings it back.
    let key = |id, byte| Key {
        id,
        secret: [byte; SECRET_BYTES],
    };
    second.set_keys(Keys::new(key(2, 9), Vec::new())).await;
    until(&first, |m| m.iter().all(|m| !m.alive)).await;
    first.set_keys(Keys::new(key(1, 3), vec![key(2, 9)])).await;
    second.set_keys(Keys::new(key(2, 9), vec![key(1, 3)])).await;
    until(&first, |m| m.iter().any(|m| m.node.0 == 2 && m.alive)).await;
    let foreign_socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for length in [0, 1, 60, 3000] {
        let packet = vec![1; length];
        foreign_socket
            .send_to(&packet, first.local_addr())
            .await
            .unwrap();
    }
    until(&first, |m| m.iter().any(|m| m.node.0 == 2 && m.alive)).await;
}

/// Several loopback addresses with the same port simulate a cluster-wide gossip port.
#[tokio::test]
async fn discovery_works_on_a_separate_port_and_address_changes_spread() {
    let first = start(1, Vec::new()).await;
    let port = first.local_addr().port();
    let second = start_at(
        2,
        vec!["127.0.0.1:1".to_owned()],
        SocketAddr::new([127, 0, 0, 2].into(), port),
    )
    .await;
    for gossip in [&first, &second] {
        until(gossip, |m| m.len() == 1 && m.iter().all(|m| m.alive)).await;
    }
    let link_address: SocketAddr = "127.0.0.3:7".parse().unwrap();
    second
        .set_addresses(link_address, second.local_addr())
        .await;
    until(&first, |m| {
        m.iter().any(|m| m.alive && m.link_address == link_address)
    })
    .await;
}
