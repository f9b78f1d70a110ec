//! Presence of clients after their gateway, their shard owner or both fail.

use std::{sync::Arc, time::Duration};

use umbel_core::{
    device::{DisconnectReason, Presence},
    overload::Cause,
};
use umbel_storage::nodes::Reachability;

use super::{
    super::{awake, client, connect_request, count, eventually, let_timers_fire, will},
    net::{TestCluster, shard},
};
use crate::{Delivery, FleetEventKind, ports::EvictReason};

const GRACE: Duration = Duration::from_secs(31);

fn name(number: u32) -> String {
    format!("d{number:02}")
}

async fn connect_clients(net: &TestCluster, node: u64, count: u32) {
    for number in 0..count {
        let id = name(number);
        let hello = connect_request(Some(will(&format!("will/{id}"), 0)));
        net.connect(node, &id, hello).await.expect("admitted");
    }
}

fn wills(net: &TestCluster, count: u32) -> Vec<usize> {
    (0..count)
        .map(|number| net.count(&format!("will/{}", name(number))))
        .collect()
}

#[tokio::test]
async fn f3_clients_of_a_dead_gateway_go_stale_then_offline_with_one_will() {
    let net = TestCluster::new(3).await;
    connect_clients(&net, 1, 20).await;
    let dead = net.kill(1);
    net.clock.advance(Duration::from_secs(1));
    let_timers_fire().await;
    assert_eq!(
        net.presence(2, "d00").await,
        Presence::Online,
        "a broken link proves nothing"
    );
    net.confirm_dead(&dead);
    for number in 0..20 {
        net.wait_for_presence(2, &name(number), Presence::Stale)
            .await;
    }
    for number in 0..10 {
        let hello = connect_request(Some(will(&format!("will/{}", name(number)), 0)));
        net.connect(2, &name(number), hello).await.expect("back");
    }
    net.clock.advance(GRACE);
    for number in 10..20 {
        net.wait_for_presence(2, &name(number), Presence::Offline)
            .await;
    }
    let expected: Vec<_> = (0..20).map(|number| usize::from(number >= 10)).collect();
    assert_eq!(wills(&net, 20), expected);
    for number in 0..10 {
        assert_eq!(net.presence(2, &name(number)).await, Presence::Online);
    }
}

/// Fails the gateway of the client `d00`. For `seconds`, another gateway then rejects connects.
async fn reject_after_gateway_failure(seconds: u64) -> Arc<TestCluster> {
    let net = TestCluster::new(3).await;
    connect_clients(&net, 1, 1).await;
    net.confirm_dead(&net.kill(1));
    net.wait_for_presence(2, "d00", Presence::Stale).await;

    for _ in 0..seconds / 10 {
        net.clock.advance(Duration::from_secs(10));
        let gateway = net.router(2);
        let shedder = &gateway.local().common.config.shedder;
        shedder.record(Cause::ConnectionLimit, 1);
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    net
}

#[tokio::test(start_paused = true)]
async fn g7_the_grace_period_starts_again_after_the_backoff_of_a_rejected_client() {
    let net = reject_after_gateway_failure(100).await;
    assert_eq!(net.rpc_count("rejection"), 10);

    net.clock.advance(Duration::from_secs(100 + 29));
    let_timers_fire().await;
    assert_eq!(net.presence(2, "d00").await, Presence::Stale);
    assert_eq!(wills(&net, 1), [0]);

    net.clock.advance(Duration::from_secs(2));
    net.wait_for_presence(2, "d00", Presence::Offline).await;
    assert_eq!(wills(&net, 1), [1]);
}

#[tokio::test(start_paused = true)]
async fn g7_lasting_overload_delays_offline_by_ten_grace_periods_at_most() {
    let net = reject_after_gateway_failure(290).await;
    assert_eq!(net.presence(2, "d00").await, Presence::Stale);

    net.clock.advance(Duration::from_secs(11));
    net.wait_for_presence(2, "d00", Presence::Offline).await;
}

#[tokio::test]
async fn f3_an_owner_change_does_not_restart_the_grace_period() {
    let net = TestCluster::new(3).await;
    connect_clients(&net, 1, 4).await;
    let dead = net.kill(1);
    net.confirm_dead(&dead);
    net.wait_for_presence(2, "d00", Presence::Stale).await;
    for second in 0..32 {
        if second % 8 == 7 {
            net.set_all_owners(Some(2 + second / 8 % 2));
            net.wait_until_served().await;
        }
        net.clock.advance(Duration::from_secs(1));
        net.wait_for_maintenance().await;
    }
    for number in 0..4 {
        net.wait_for_presence(2, &name(number), Presence::Offline)
            .await;
    }
    assert_eq!(wills(&net, 4), [1; 4]);
}

#[tokio::test]
async fn f4_owner_and_gateway_dead_together_give_exactly_one_will() {
    let net = TestCluster::new(3).await;
    connect_clients(&net, 1, 12).await;
    let gateway = net.kill(1);
    let owner = net.kill(3);
    net.set_all_owners(Some(2));
    net.wait_until_served().await;
    net.confirm_dead(&owner);
    net.confirm_dead(&gateway);
    for number in 0..12 {
        net.wait_for_presence(2, &name(number), Presence::Stale)
            .await;
    }
    net.clock.advance(GRACE);
    for number in 0..12 {
        net.wait_for_presence(2, &name(number), Presence::Offline)
            .await;
    }
    assert_eq!(wills(&net, 12), [1; 12]);
}

#[tokio::test]
async fn f4_one_node_that_was_owner_and_gateway_leaves_one_will_each() {
    let net = TestCluster::new(2).await;
    connect_clients(&net, 2, 8).await;
    let dead = net.kill(2);
    net.set_all_owners(Some(1));
    net.wait_until_served().await;
    // The node is not confirmed dead, but it does not report its connections either.
    net.clock.advance(Duration::from_secs(6));
    for number in 0..8 {
        net.wait_for_presence(1, &name(number), Presence::Stale)
            .await;
    }
    net.confirm_dead(&dead);
    net.clock.advance(GRACE);
    for number in 0..8 {
        net.wait_for_presence(1, &name(number), Presence::Offline)
            .await;
    }
    assert_eq!(wills(&net, 8), [1; 8]);
}

#[tokio::test]
async fn g7_connected_clients_do_not_flap_when_an_owner_dies() {
    let net = TestCluster::new(3).await;
    connect_clients(&net, 1, 20).await;
    let mut events = net.router(2).events(None);

    let owner = net.kill(3);
    net.set_all_owners(Some(2));
    net.confirm_dead(&owner);
    net.wait_until_served().await;

    let resyncs = |net: &TestCluster| {
        let rpcs = net.asked.lock();
        rpcs.iter()
            .filter(|rpc| matches!((rpc.0.0, rpc.1.0, rpc.2), (1, 2, "summary" | "resync")))
            .count()
    };
    eventually("the gateway reports its connections", || resyncs(&net) >= 4).await;
    eventually("the resync is complete", || !net.is_resync_pending()).await;

    // Advance well past the resync timeout and the grace period.
    for _ in 0..3 {
        net.clock.advance(Duration::from_secs(20));
        let_timers_fire().await;
    }
    for number in 0..20 {
        assert_eq!(net.presence(1, &name(number)).await, Presence::Online);
    }
    assert_eq!(wills(&net, 20), [0; 20]);

    net.router(2).local().common.feed.close();
    loop {
        match events.next().await {
            Delivery::Event(event) => assert!(
                !matches!(event.kind, FleetEventKind::Presence { .. }),
                "{event:?}"
            ),
            Delivery::Lagged { .. } => panic!("few events"),
            Delivery::Closed => break,
        }
    }
}

#[tokio::test]
async fn g7_clients_are_online_again_after_a_partition_heals() {
    let net = TestCluster::new(2).await;
    connect_clients(&net, 1, 10).await;
    net.cut(1, 2, true);
    net.cut(2, 1, true);
    net.set_reachability(2, 1, Reachability::Gone);
    net.set_reachability(1, 2, Reachability::Unreachable);
    let online = |net: &TestCluster| count(&net.router(2), Presence::Online);
    eventually("they are stale", || online(&net) == 0).await;
    // One client disconnects while the owner is unreachable.
    let epoch = *net.node(1).open.lock().get(&client("d03")).expect("open");
    let left = net
        .disconnect(1, "d03", epoch, DisconnectReason::ClientInitiated)
        .await;
    assert!(left.is_err());
    net.cut(1, 2, false);
    net.cut(2, 1, false);
    net.set_reachability(2, 1, Reachability::Connected);
    net.set_reachability(1, 2, Reachability::Connected);
    eventually("they are online again", || online(&net) == 9).await;
    net.wait_for_presence(2, "d03", Presence::Offline).await;
    net.clock.advance(GRACE);
    let_timers_fire().await;
    assert_eq!(online(&net), 9);
    assert_eq!(wills(&net, 10), [0; 10]);
    for number in 0..10 {
        assert_eq!(
            net.count(&format!("$aws/events/presence/connected/{}", name(number))),
            1
        );
    }
}

#[tokio::test]
async fn an_obsolete_connection_is_closed_when_its_gateway_returns() {
    let net = TestCluster::new(2).await;
    connect_clients(&net, 1, 3).await;

    net.cut(1, 2, true);
    net.cut(2, 1, true);
    net.set_reachability(2, 1, Reachability::Gone);
    net.set_reachability(1, 2, Reachability::Unreachable);
    net.wait_for_presence(2, "d00", Presence::Stale).await;
    net.wait_for_presence(2, "d01", Presence::Stale).await;

    net.connect(2, "d01", connect_request(None))
        .await
        .expect("elsewhere");
    net.clock.advance(GRACE);
    net.wait_for_presence(2, "d00", Presence::Offline).await;

    net.cut(1, 2, false);
    net.cut(2, 1, false);
    net.set_reachability(2, 1, Reachability::Connected);
    net.set_reachability(1, 2, Reachability::Connected);

    let gateway = net.node(1);
    eventually("all are ended at the gateway", || {
        gateway.open.lock().is_empty()
    })
    .await;
    let evicted = gateway.evicted.lock().clone();
    let reason = |id: &str| {
        evicted
            .iter()
            .find(|eviction| eviction.0 == client(id))
            .expect("evicted")
            .2
    };
    assert_eq!(reason("d00"), EvictReason::Administrative);
    assert_eq!(reason("d01"), EvictReason::TakenOver);
    assert_eq!(wills(&net, 3), [1, 0, 1]);
    assert_eq!(net.presence(1, "d01").await, Presence::Online);
}

#[tokio::test]
async fn g8_a_takeover_across_nodes_closes_the_old_connection_and_ignores_its_disconnect() {
    let net = TestCluster::new(3).await;
    let first = net
        .connect(1, "d", connect_request(Some(will("bye", 5))))
        .await
        .expect("admitted");
    let second = net
        .connect(2, "d", connect_request(None))
        .await
        .expect("admitted");
    assert!(second > first);
    let evicted = net.node(1).evicted.lock().clone();
    assert_eq!(evicted, [(client("d"), first, EvictReason::TakenOver)]);
    let site = net.node(1);
    eventually("the older is closed", || site.open.lock().is_empty()).await;
    let late = net
        .disconnect(1, "d", first, DisconnectReason::ConnectionLost)
        .await;
    assert_eq!(late, Ok(()));
    net.clock.advance(GRACE);
    let_timers_fire().await;
    assert_eq!(net.presence(1, "d").await, Presence::Online);
    assert_eq!(net.count("bye"), 0);
    assert_eq!(net.count("$aws/events/presence/connected/d"), 2);
}

#[tokio::test]
async fn a_connect_that_was_recorded_but_never_answered_is_not_online_for_ever() {
    let net = TestCluster::new(2).await;
    let blocked = Arc::clone(&net);
    net.lose_next("connect", move || blocked.set_all_owners(None));
    let refused = net
        .connect(1, "d", connect_request(Some(will("bye", 0))))
        .await;
    assert_eq!(refused, Err(crate::Refused::Unknown));
    net.set_all_owners(Some(2));
    net.wait_for_presence(2, "d", Presence::Stale).await;
    net.connect(1, "d", connect_request(None))
        .await
        .expect("admitted");
    net.clock.advance(GRACE);
    let_timers_fire().await;
    assert_eq!(net.presence(2, "d").await, Presence::Online);
    assert_eq!(
        net.count("bye"),
        0,
        "a client that never got a CONNACK has no will"
    );
}

#[tokio::test]
async fn a_restarted_node_has_lost_its_connections() {
    let net = TestCluster::new(3).await;
    connect_clients(&net, 1, 4).await;
    net.kill(1);
    net.start(1, 2).await;
    for number in 0..4 {
        net.wait_for_presence(1, &name(number), Presence::Stale)
            .await;
    }
    net.connect(1, "d00", connect_request(None))
        .await
        .expect("back");
    net.clock.advance(GRACE);
    net.wait_for_presence(3, "d01", Presence::Offline).await;
    assert_eq!(net.presence(3, "d00").await, Presence::Online);
    assert_eq!(wills(&net, 4), [0, 1, 1, 1]);
}

#[tokio::test]
async fn a_drained_client_is_stale_and_not_offline() {
    let net = TestCluster::new(2).await;
    connect_clients(&net, 1, 2).await;
    for number in 0..2 {
        let id = client(&name(number));
        let epoch = *net.node(1).open.lock().get(&id).expect("open");
        net.router(1).mark_lost(&id, epoch).await.expect("told");
        net.wait_for_presence(2, id.as_str(), Presence::Stale).await;
    }
    net.connect(2, "d00", connect_request(None))
        .await
        .expect("back");
    net.clock.advance(GRACE);
    net.wait_for_presence(2, "d01", Presence::Offline).await;
    assert_eq!(net.presence(2, "d00").await, Presence::Online);
    assert_eq!(wills(&net, 2), [0, 1]);
}

#[tokio::test]
async fn f24_duplicate_client_ids_on_two_nodes_are_throttled() {
    let net = TestCluster::new(2).await;
    let mut refused = 0;
    let mut last_epoch = None;
    for attempt in 0..30 {
        match net
            .connect(1 + attempt % 2, "d", connect_request(None))
            .await
        {
            Ok(epoch) => last_epoch = Some(epoch),
            Err(error) => {
                assert_eq!(error, crate::Refused::Overloaded);
                refused += 1;
            },
        }
    }
    assert_eq!(
        refused, 5,
        "after twenty consecutive takeovers, only the current holder may reconnect"
    );

    net.clock.advance(Duration::from_secs(2));
    assert_eq!(net.presence(1, "d").await, Presence::Online);
    let is_last_at = |node| net.node(node).open.lock().get(&client("d")).copied() == last_epoch;
    assert!(is_last_at(1) != is_last_at(2), "one of them is connected");
    let other = if is_last_at(1) { 2 } else { 1 };
    let epoch = net.connect(other, "d", connect_request(None)).await;
    assert!(epoch.is_ok(), "one a second: {epoch:?}");
}

#[tokio::test]
async fn an_unknown_gateway_gets_time_to_resync() {
    let net = TestCluster::new(2).await;
    connect_clients(&net, 1, 5).await;
    // A third node owns all shards and learns of node 1 only later.
    net.start(3, 1).await;
    net.node(3).nodes.forget_peer(umbel_core::ids::NodeId(1));
    net.cut(1, 3, true);
    net.set_all_owners(Some(3));
    net.wait_until_served().await;
    let (online, stale) = (Presence::Online, Presence::Stale);
    let count = |presence| count(&net.router(3), presence);
    net.clock.advance(Duration::from_secs(4));
    let_timers_fire().await;
    assert_eq!((count(online), count(stale)), (5, 0));
    net.clock.advance(Duration::from_secs(2));
    eventually("the unconfirmed clients become stale", || count(stale) == 5).await;
    net.cut(1, 3, false);
    net.set_reachability(3, 1, Reachability::Connected);
    net.set_reachability(1, 3, Reachability::Connected);
    eventually("they are online again", || count(online) == 5).await;
}

#[tokio::test]
async fn g6_a_reconnect_before_failure_detection_causes_no_disconnect_event() {
    let net = TestCluster::new(3).await;
    connect_clients(&net, 1, 10).await;
    // The link is down, but the node is not confirmed dead.
    net.kill(1);
    for number in 0..10 {
        let id = name(number);
        net.connect(
            2,
            &id,
            connect_request(Some(will(&format!("will/{id}"), 0))),
        )
        .await
        .expect("back");
    }
    net.clock.advance(GRACE);
    let_timers_fire().await;
    assert_eq!(wills(&net, 10), [0; 10]);
    for number in 0..10 {
        let id = name(number);
        assert_eq!(net.presence(3, &id).await, Presence::Online);
        assert_eq!(
            net.count(&format!("$aws/events/presence/disconnected/{id}")),
            0
        );
    }
}

#[tokio::test]
async fn a_mass_disconnect_starts_a_bounded_number_of_actors() {
    let net = TestCluster::new(1).await;
    let mut epochs = Vec::new();
    for number in 0..1_500 {
        let opened = net.connect(1, &name(number), connect_request(None)).await;
        epochs.push(opened.expect("admitted"));
    }

    // Pause time so that nothing times out on a busy machine.
    tokio::time::pause();
    net.ledger.hold();
    let mut disconnects = tokio::task::JoinSet::new();
    for (number, epoch) in (0..).zip(epochs) {
        let net = Arc::clone(&net);
        disconnects.spawn(async move {
            let reason = DisconnectReason::ConnectionLost;
            net.disconnect(1, &name(number), epoch, reason).await
        });
    }

    let awake = || awake(&net.router(1));
    eventually("many actors are active", || awake() >= 250).await;
    let_timers_fire().await;
    assert!(awake() <= 1_024, "{}", awake());

    net.ledger.release();
    while let Some(ended) = disconnects.join_next().await {
        assert_eq!(ended.expect("no panic"), Ok(()));
    }
    let online = || count(&net.router(1), Presence::Online);
    eventually("all disconnects are recorded", || online() == 0).await;
}

/// The owner may fail between the commit and the event. The gateway then reports the disconnect to
/// the next owner.
#[tokio::test(start_paused = true)]
async fn a_repeated_disconnect_is_republished_only_by_a_new_owner() {
    let net = TestCluster::new(3).await;
    let epoch = net
        .connect(1, "d", connect_request(None))
        .await
        .expect("admitted");
    let topic = "$aws/events/presence/disconnected/d";
    for (owner, announced) in [(None, 1), (None, 1), (Some(2), 2)] {
        if let Some(owner) = owner {
            net.clock.advance(Duration::from_secs(1));
            let before = net.owner(shard("d"));
            let new_owner = if before == Some(owner) { 3 } else { owner };
            net.set_owner(shard("d"), Some(new_owner));
            net.wait_until_served().await;
        }

        let reason = DisconnectReason::ClientInitiated;
        assert_eq!(net.disconnect(1, "d", epoch, reason).await, Ok(()));
        eventually("it is announced", || net.count(topic) >= announced).await;
        assert_eq!(net.count(topic), announced);
    }
}
