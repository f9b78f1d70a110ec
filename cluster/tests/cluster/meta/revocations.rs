//! Who is refused, in company: obeyed everywhere, and by nodes that come later.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use umbel_cluster::meta::{RevocationError, RevocationStore};
use umbel_core::{
    certificates::{CertificateId, Order},
    ids::NodeId,
    time::Timestamp,
};

use super::fixture::until;
use crate::meta::catalog::three;

fn id(number: u32) -> CertificateId {
    let mut digest = [0; 32];
    digest[..4].copy_from_slice(&number.to_be_bytes());
    CertificateId::new(digest)
}

fn refuse(number: u32) -> Order {
    Order::Refuse {
        id: id(number),
        until: Timestamp::from_millis(u64::MAX),
    }
}

fn admit(number: u32) -> Order {
    Order::Admit {
        id: id(number),
        until: Timestamp::default(),
    }
}

async fn all_refuse(stores: &[RevocationStore], count: usize) {
    for store in stores {
        until("all obey", || {
            store.read(|known| known.certificates() == count)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_refused_on_one_node_is_refused_on_all_and_on_those_that_come_later() {
    let (mut world, all) = three().await;
    let stores = all.map(|id| world.at(id).meta.revocations());
    let many: Vec<_> = (0..2_500).map(refuse).collect();
    stores[0].order(&many).await.unwrap();
    assert!(
        stores[0].read(|known| known.has(&id(2_499))),
        "who asked obeys at once"
    );
    all_refuse(&stores, 2_500).await;
    stores[1].order(&[admit(7)]).await.unwrap();
    stores[2]
        .order(&[refuse(7), admit(7), admit(8)])
        .await
        .unwrap();
    all_refuse(&stores, 2_498).await;
    let last = *stores[1].watch().borrow();
    stores[1].order(&[refuse(9), admit(7)]).await.unwrap();
    assert_eq!(
        *stores[1].watch().borrow(),
        last,
        "the same again is no row"
    );
    let late = world.join(4).await;
    let late = world.at(late).meta.revocations();
    until("a newcomer obeys", || {
        late.read(|known| known.certificates() == 2_498 && !known.has(&id(7)))
    })
    .await;
}

/// G1: what was confirmed is obeyed, whoever decided it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_confirmed_is_obeyed_though_the_leader_dies() {
    let (mut world, all) = three().await;
    until("somebody leads", || world.leader().is_some()).await;
    let leader = world.leader().unwrap();
    let rest: Vec<NodeId> = all.into_iter().filter(|id| *id != leader).collect();
    let store = world.at(rest[0]).meta.revocations();
    store.order(&[refuse(0)]).await.unwrap();
    let progress = Arc::<AtomicUsize>::default();
    let reached = Arc::clone(&progress);
    let ordering = tokio::spawn(async move {
        let mut confirmed = vec![0];
        for number in 1..300 {
            match store.order(&[refuse(number)]).await {
                Ok(()) => {
                    confirmed.push(number);
                    reached.store(confirmed.len(), Ordering::Relaxed);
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
    let confirmed = ordering.await.unwrap();
    assert!(confirmed.len() > 150, "only {}", confirmed.len());
    for id_of in rest {
        let known = world.at(id_of).meta.revocations();
        until("nothing that was confirmed is lost", || {
            known.read(|known| confirmed.iter().all(|number| known.has(&id(*number))))
        })
        .await;
    }
}
