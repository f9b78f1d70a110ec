//! Devices that report their presence with HTTP heartbeats instead of MQTT.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use umbel_tests::{Cluster, ClusterOptions, Events, TEST_TIMEOUT, eventually};

const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

fn send_heartbeat(cluster: &Cluster, gateway: usize, device: &str) -> Option<u16> {
    let path = format!("/api/v1/devices/{device}/heartbeat");
    let response = cluster.node(gateway).http("POST", &path, &JSON, b"{}");
    Some(response.ok()?.status)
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
    let [steady, intermittent] = ["stays", "leaves"].map(|name| cluster.name_owned_by(owner, name));
    for gateway in cluster.indices() {
        assert_eq!(send_heartbeat(&cluster, gateway, &steady), Some(200));
    }
    let others = cluster.other_indices(owner);
    let observer = cluster.node(others[0]);
    let since = observer.wait_for_presence(&steady, "online")["since"].clone();

    let mut events = Events::open(observer.listener_address("http"), &[]);
    let started_at = Instant::now();
    let should_stop = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for gateway in others.iter().cycle() {
                // The deadline stops the thread if the test fails.
                if should_stop.load(Ordering::Relaxed) || started_at.elapsed() > TEST_TIMEOUT * 3 {
                    break;
                }
                let status = send_heartbeat(&cluster, *gateway, &steady);
                assert!(matches!(status, Some(200 | 503)), "{status:?}");
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the heartbeat interval of the device"
                )]
                thread::sleep(Duration::from_millis(200));
            }
        });
        assert_eq!(send_heartbeat(&cluster, owner, &intermittent), Some(200));
        assert!(events.next_for_device(&intermittent).1.contains("online"));
        let offline_view = observer.wait_for_presence(&intermittent, "offline");
        assert_eq!(offline_view["reason"], "HEARTBEAT_LATE");
        assert!(started_at.elapsed() >= Duration::from_secs(6), "too early");
        assert!(
            events
                .next_for_device(&intermittent)
                .1
                .contains("HEARTBEAT_LATE")
        );
        assert_eq!(send_heartbeat(&cluster, owner, &intermittent), Some(200));
        assert!(
            events.next_for_device(&intermittent).1.contains("online"),
            "exactly one offline event"
        );

        cluster.node(owner).send_sigkill();
        eventually("another node accepts the heartbeats", || {
            (send_heartbeat(&cluster, others[1], &intermittent) == Some(200)).then_some(())
        });
        observer.wait_for_presence(&intermittent, "offline");
        should_stop.store(true, Ordering::Relaxed);
    });
    assert_eq!(
        observer.wait_for_presence(&steady, "online")["since"],
        since
    );
}
