//! Replication of the revocation list, including to nodes that join later.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use umbel_cluster::meta::{RevocationError, RevocationStore};
use umbel_core::{
    certificates::{CertificateId, RevocationUpdate},
    ids::NodeId,
    time::Timestamp,
};

use super::fixture::until;
use crate::meta::catalog::three_node_cluster;

fn id(number: u32) -> CertificateId {
    let mut digest = [0; 32];
    digest[..4].copy_from_slice(&number.to_be_bytes());
    CertificateId::new(digest)
}

fn refuse(number: u32) -> RevocationUpdate {
    RevocationUpdate::Refuse {
        id: id(number),
        until: Timestamp::from_millis(u64::MAX),
    }
}

fn admit(number: u32) -> RevocationUpdate {
    RevocationUpdate::Admit {
        id: id(number),
        until: Timestamp::default(),
    }
}

async fn all_refuse(stores: &[RevocationStore], count: usize) {
    for store in stores {
        until("all nodes have the revocations", || {
            store.read(|revocations| revocations.certificates() == count)
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn revocations_reach_existing_and_new_nodes() {
    let (mut world, nodes) = three_node_cluster().await;
    let stores = nodes.map(|id| world.at(id).meta.revocations());
    let updates: Vec<_> = (0..2_500).map(refuse).collect();
    stores[0].submit(&updates).await.unwrap();
    assert!(
        stores[0].read(|known| known.contains(&id(2_499))),
        "the submitting node enforces them immediately"
    );
    all_refuse(&stores, 2_500).await;
    stores[1].submit(&[admit(7)]).await.unwrap();
    stores[2]
        .submit(&[refuse(7), admit(7), admit(8)])
        .await
        .unwrap();
    all_refuse(&stores, 2_498).await;
    let last_revision = *stores[1].watch().borrow();
    stores[1].submit(&[refuse(9), admit(7)]).await.unwrap();
    assert_eq!(
        *stores[1].watch().borrow(),
        last_revision,
        "duplicates write no row"
    );
    let late_joiner = world.join(4).await;
    let late_joiner = world.at(late_joiner).meta.revocations();
    until("a new node has the revocations", || {
        late_joiner.read(|revocations| {
            revocations.certificates() == 2_498 && !revocations.contains(&id(7))
        })
    })
    .await;
}

/// G1: acknowledged revocations survive a leader change.
#[tokio::test(start_paused = true)]
async fn acknowledged_revocations_survive_a_leader_failure() {
    let (mut world, nodes) = three_node_cluster().await;
    until("a leader is elected", || world.leader().is_some()).await;
    let leader = world.leader().unwrap();
    let survivors: Vec<NodeId> = nodes.into_iter().filter(|id| *id != leader).collect();
    let store = world.at(survivors[0]).meta.revocations();
    store.submit(&[refuse(0)]).await.unwrap();
    let progress = Arc::<AtomicUsize>::default();
    let task_progress = Arc::clone(&progress);
    let submit_task = tokio::spawn(async move {
        let mut confirmed = vec![0];
        for number in 1..300 {
            match store.submit(&[refuse(number)]).await {
                Ok(()) => {
                    confirmed.push(number);
                    task_progress.store(confirmed.len(), Ordering::Relaxed);
                },
                Err(RevocationError::Meta(_)) => {},
                Err(error) => panic!("{number}: {error}"),
            }
        }
        confirmed
    });
    until("it is in the middle of it", || {
        progress.load(Ordering::Relaxed) > 20
    })
    .await;
    world.kill(leader).await;
    let confirmed = submit_task.await.unwrap();
    assert!(confirmed.len() > 150, "only {}", confirmed.len());
    for node_id in survivors {
        let revocations = world.at(node_id).meta.revocations();
        until("nothing that was confirmed is lost", || {
            revocations.read(|revocations| {
                confirmed
                    .iter()
                    .all(|number| revocations.contains(&id(*number)))
            })
        })
        .await;
    }
}
