//! Devices that report their presence with HTTP heartbeats instead of MQTT.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use umbel_tests::{Cluster, ClusterOptions, Events, TEST_TIMEOUT, eventually};

const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

fn send_heartbeat(cluster: &Cluster, through: usize, device: &str) -> Option<u16> {
    let path = format!("/api/v1/devices/{device}/heartbeat");
    let answer = cluster.node(through).http("POST", &path, &JSON, b"{}");
    Some(answer.ok()?.status)
}

/// F1, G7: a device that keeps sending stays online. One that stops goes offline once, and not
/// early.
#[test]
#[ignore = "slow"]
fn g7_an_http_device_is_online_while_it_sends_heartbeats() {
    let cluster = Cluster::with(ClusterOptions {
        extra_config: "[devices]\nheartbeat_interval = \"2s\"\n",
        ..ClusterOptions::default()
    });
    let owner = 0;
    let [stays, leaves] = ["stays", "leaves"].map(|name| cluster.name_owned_by(owner, name));
    for through in cluster.indices() {
        assert_eq!(send_heartbeat(&cluster, through, &stays), Some(200));
    }
    let others = cluster.other_indices(owner);
    let witness = cluster.node(others[0]);
    let since = witness.wait_for_presence(&stays, "online")["since"].clone();

    let mut events = Events::open(witness.listener_address("http"), &[]);
    let began = Instant::now();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for through in others.iter().cycle() {
                // The deadline stops the thread if the test fails.
                if is_over.load(Ordering::Relaxed) || began.elapsed() > TEST_TIMEOUT * 3 {
                    break;
                }
                let status = send_heartbeat(&cluster, *through, &stays);
                assert!(matches!(status, Some(200 | 503)), "{status:?}");
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the heartbeat interval of the device"
                )]
                thread::sleep(Duration::from_millis(200));
            }
        });
        assert_eq!(send_heartbeat(&cluster, owner, &leaves), Some(200));
        assert!(events.next_for_device(&leaves).1.contains("online"));
        let gone = witness.wait_for_presence(&leaves, "offline");
        assert_eq!(gone["reason"], "HEARTBEAT_LATE");
        assert!(began.elapsed() >= Duration::from_secs(6), "too early");
        assert!(events.next_for_device(&leaves).1.contains("HEARTBEAT_LATE"));
        assert_eq!(send_heartbeat(&cluster, owner, &leaves), Some(200));
        assert!(
            events.next_for_device(&leaves).1.contains("online"),
            "exactly one offline event"
        );

        cluster.node(owner).send_sigkill();
        eventually("another node accepts the heartbeats", || {
            (send_heartbeat(&cluster, others[1], &leaves) == Some(200)).then_some(())
        });
        witness.wait_for_presence(&leaves, "offline");
        is_over.store(true, Ordering::Relaxed);
    });
    assert_eq!(witness.wait_for_presence(&stays, "online")["since"], since);
}
