//! The queue of publishers that forms when many sessions retry their messages.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{task::JoinHandle, time::sleep};
use umbel_actors::{PublishAdmission, PublishTurn, Urgency};
use umbel_core::{message::Qos, time::Tick};
use umbel_storage::Reachability;

use super::{
    fixture::{Client, Fixture, ServerPacket, V3, connect_as},
    net::TestCluster,
};
use crate::{
    broker::{Broker, RetryGuard},
    packet::Packet,
};

/// Starts backpressure, and takes all permits.
fn congest(broker: &Broker) -> (Vec<RetryGuard>, Vec<PublishTurn>) {
    let backpressure = &broker.connections.backpressure;
    let retries = (0..32).map(|_| backpressure.begin_retries()).collect();
    let permits = std::iter::repeat_with(|| backpressure.admit())
        .take_while(
            |turn| matches!(turn, PublishTurn::Now(admission) if admission.permit.is_some()),
        )
        .collect();
    (retries, permits)
}

/// Queues a publisher, and counts how often it is polled.
fn queue(broker: &Broker, polls: Arc<AtomicUsize>) -> JoinHandle<PublishAdmission> {
    let PublishTurn::Later(mut admission) = broker.connections.backpressure.admit() else {
        panic!("the window has room");
    };
    tokio::spawn(poll_fn(move |cx| {
        polls.fetch_add(1, Ordering::Relaxed);
        admission.as_mut().poll(cx)
    }))
}

fn report_at(client: &mut Client, seconds: u64) -> Vec<ServerPacket> {
    let report = Packet::Publish(client.message("report", "1", Qos::AtLeastOnce));
    let now = Tick::from_millis(seconds * 1_000);
    client.try_send_at(report, now).expect("open")
}

#[tokio::test(start_paused = true)]
async fn a_waiting_publisher_sleeps_until_its_turn() {
    let world = Fixture::new();
    let (_retries, mut permits) = congest(&world.broker);
    let polls = Arc::new(AtomicUsize::new(0));
    let waiter = queue(&world.broker, Arc::clone(&polls));

    sleep(Duration::from_mins(1)).await;
    assert_eq!(polls.load(Ordering::Relaxed), 1);

    permits.clear();
    assert!(waiter.await.expect("no panic").permit.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_lasting_outage_suspends_backpressure() {
    let net = TestCluster::new(2).await;
    let (_retries, _permits) = congest(net.broker(1));
    let waiter = queue(net.broker(1), Arc::default());

    net.break_link(1, 2, Reachability::Gone);
    sleep(Duration::from_secs(6)).await;
    assert!(!waiter.is_finished());
    sleep(Duration::from_secs(4)).await;
    assert!(waiter.is_finished());

    net.heal(1, 2);
    sleep(Duration::from_secs(2)).await;
    let turn = net.broker(1).connections.backpressure.admit();
    assert!(matches!(turn, PublishTurn::Later(_)));
}

#[tokio::test(start_paused = true)]
async fn backpressure_ends_after_the_retries_and_can_start_again() {
    let world = Fixture::new();
    for _ in 0..2 {
        let (retries, _permits) = congest(&world.broker);
        drop(retries);

        sleep(Duration::from_secs(12)).await;
        let turn = world.broker.connections.backpressure.admit();
        assert!(matches!(turn, PublishTurn::Now(admission) if admission.permit.is_none()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_rare_report_does_not_wait_for_the_next_round_while_publishers_queue() {
    let world = Fixture::new();
    let mut client = world.connect(connect_as("d", V3)).await;
    report_at(&mut client, 5);
    assert_eq!(*world.fleet.last_urgency.lock(), Some(Urgency::NextRound));

    let (_retries, mut permits) = congest(&world.broker);
    assert_eq!(report_at(&mut client, 10), []);
    let _waiters = [(); 10].map(|()| queue(&world.broker, Arc::default()));
    sleep(Duration::from_millis(1)).await;

    drop(permits.pop());
    assert_eq!(client.receive().len(), 1);
    assert_eq!(*world.fleet.last_urgency.lock(), Some(Urgency::Now));
}
