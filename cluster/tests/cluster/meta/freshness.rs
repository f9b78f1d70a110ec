//! The catalog lease of a gateway while the meta group has no leader.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::sleep;
use umbel_cluster::{
    control::Kind,
    link::{BoxFuture, Handler},
    meta::Freshness,
};
use umbel_core::{cluster::Roles, ids::NodeId};

use super::fixture::{HOUR, TestCluster, until};

const LEASE: Duration = Duration::from_secs(1);

/// A gateway that leads nothing, and records who asks for its revisions.
#[derive(Default)]
struct Gateway {
    revocation_revision: AtomicU8,
    callers: Mutex<BTreeSet<NodeId>>,
}

impl Handler for Gateway {
    fn request(&self, from: NodeId, _body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        self.callers.lock().insert(from);
        let progress = vec![1, 0, self.revocation_revision.load(Ordering::Relaxed), 0, 0];
        Box::pin(async { Ok(progress.into()) })
    }

    fn notice(&self, _from: NodeId, _body: Bytes) {}
}

#[tokio::test(start_paused = true)]
async fn a_gateway_learns_of_a_revocation_on_another_gateway_in_time_without_asking_it() {
    let mut cluster = TestCluster::bootstrap().await;
    let voter = NodeId(1);
    cluster.roles = Roles {
        voter: false,
        ..Roles::default()
    };
    let owners = [cluster.join(2).await, cluster.join(3).await];
    let replicas = [voter, owners[0], owners[1]];
    until("all hold everything", || cluster.is_held_by(&replicas)).await;
    cluster.roles.shards = false;
    let gateways = [cluster.join(4).await, cluster.join(5).await];

    let other_gateway = Arc::new(Gateway::default());
    let control = &cluster.at(gateways[1]).control;
    control.register(Kind::Freshness, Arc::clone(&other_gateway) as _);
    let [.., lease] = [voter, owners[0], owners[1], gateways[0]].map(|id| {
        let node = cluster.at(id);
        Freshness::start(&node.meta, &node.control, HOUR)
    });
    sleep(10 * LEASE).await;
    cluster.kill(voter).await;
    sleep(10 * LEASE).await;

    for _ in 0..20 {
        assert!(lease.is_current());
        sleep(LEASE / 9).await;
    }
    assert_eq!(*other_gateway.callers.lock(), owners.into());

    other_gateway
        .revocation_revision
        .store(200, Ordering::Relaxed);
    sleep(LEASE).await;
    for _ in 0..100 {
        assert!(!lease.is_current());
        sleep(LEASE / 9).await;
    }
}
