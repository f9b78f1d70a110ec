//! Tests of backpressure on a hung disk and of incomplete transfers.

use super::*;
use crate::{
    codec,
    raft::{
        group::rpc_handler::APPENDS_MAX,
        rpc::{Append, RaftRequest, RaftResponse},
    },
    shard::Shard,
};

fn beat_of(term: u64) -> RaftRequest {
    RaftRequest::Append(Append {
        vote: Vote::new_committed(term, 2).into(),
        prev: None,
        commit: None,
        entries: Vec::new(),
    })
}

/// F17, F18: a leader's retries must not accumulate behind a hung disk.
#[tokio::test]
async fn a_stuck_disk_holds_a_few_appends_and_refuses_the_others_at_once() {
    let node = Node::new();
    let group = Arc::new(node.start().await);
    node.log.hold();

    let mut requests = tokio::task::JoinSet::new();
    for _ in 0..APPENDS_MAX + 20 {
        requests.spawn(Arc::clone(&group).handle_rpc(NodeId(2), beat_of(99), true));
    }
    for _ in 0..20 {
        let response = timeout(TEST_TIMEOUT, requests.join_next()).await;
        let response = response.expect("refused at once").expect("asked").unwrap();
        assert!(matches!(response, RaftResponse::NoGroup), "{response:?}");
    }

    // The disk answers again, and so does the group.
    node.log.release();
    while let Some(response) = timeout(TEST_TIMEOUT, requests.join_next())
        .await
        .expect("answered")
    {
        assert!(
            matches!(response, Ok(RaftResponse::Append(_))),
            "{response:?}"
        );
    }
    let retry = Arc::clone(&group).handle_rpc(NodeId(2), beat_of(99), true);
    assert!(matches!(retry.await, RaftResponse::Append(_)));
}

/// A transfer that was dropped between giving the leadership away and ending it.
#[tokio::test]
async fn an_incomplete_transfer_causes_exactly_one_step_down() {
    let node = Node::new();
    let group = node.start().await;
    let leader = group.server_metrics.borrow().vote.leader_id;
    let now = BootInstant::now();
    let later = now.plus(group.config.election_min * 2);
    group.lease.relinquish(leader);
    assert_eq!(
        group.tick(now, |_| false),
        TickAction::Heartbeat,
        "a transfer may be in progress"
    );
    {
        let _transfer = group.fence();
        assert_eq!(
            group.tick(later, |_| false),
            TickAction::Heartbeat,
            "a transfer is in progress"
        );
    }
    assert_eq!(group.tick(later, |_| false), TickAction::Heartbeat);
    let later = later.plus(group.config.election_min * 2);
    assert_eq!(group.tick(later, |_| false), TickAction::StepDown);
    for _ in 0..100 {
        assert_eq!(
            group.tick(later, |_| false),
            TickAction::Wait,
            "once is enough"
        );
    }
    group.step_down().await;
    let mut server = group.server_metrics.clone();
    let ended = server.wait_for(|server| server.state != ServerState::Leader);
    drop(
        timeout(TEST_TIMEOUT, ended)
            .await
            .expect("ended")
            .expect("runs"),
    );
}

/// F16: probation also applies to a stopped replica once it starts.
#[tokio::test]
async fn probation_is_persisted_for_a_stopped_replica() {
    let node = Node::new();
    node.append(0, b"no entry".to_vec());
    let deps = node.parts(NodeId(1));
    let limits = deps.config.limits;
    let shard = Shard::start(SHARD, limits, deps, StartMode::Waiting).await;
    assert!(shard.group().is_none() && shard.is_quarantined());
    assert_eq!(node.log.meta(GROUP, Meta::Probation), None);
    shard.begin_probation(&node.log).await.expect("remembered");
    let stored = node.log.meta(GROUP, Meta::Probation).expect("remembered");
    assert_eq!(codec::decode_meta("probation", &stored).ok(), Some(true));
}

/// G2, F16: a sole voter's membership may be outdated. The rollback can be detected while its
/// startup self-vote is in flight.
#[tokio::test]
async fn a_sole_voter_on_probation_does_not_serve_after_an_in_flight_vote() {
    let node = Node::new();
    node.start().await.shutdown().await;
    node.log.hold();
    let group = Arc::new(node.try_start().await.expect("starts"));
    assert_eq!(group.term(), None, "its vote is not durable");
    let doubted = Arc::clone(&group);
    let doubt = tokio::spawn(async move { doubted.begin_probation().await });
    while !group.is_on_probation() {
        tokio::task::yield_now().await;
    }
    node.log.release();
    doubt.await.expect("runs").expect("remembered");
    let mut server = group.server_metrics.clone();
    let elected = server.wait_for(|server| {
        server.state == ServerState::Leader
            && server.vote.committed
            && types::owner_term(server.vote.leader_id) == group.machine.applied_term()
    });
    timeout(TEST_TIMEOUT, elected)
        .await
        .expect("elected")
        .expect("runs");
    assert_eq!(group.term(), None);
    // That leadership is over; the next one counts.
    group.is_on_probation.store(false, Ordering::Release);
    assert_eq!(group.term(), None);
}
