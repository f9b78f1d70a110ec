//! What must not become work when a cluster is short of processors: that work would keep it so.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use umbel_core::{
    cluster::Release,
    device::Presence,
    ids::{NodeId, SessionEpoch},
};
use umbel_storage::nodes::Reach;

use super::net::{Fate, Net, shard};
use crate::{
    gateway::{
        digest::Digest,
        rpc::{CompareDigest, DigestMatches},
    },
    ports::Clock as _,
    rpc::{FleetRequest, FleetResponse},
    tests::{a_while, client, count, eventually, hello},
};

/// Three clients of one shard: the first two at node 1, the last at node 2. Node 3 owns it, and nobody compares unasked.
async fn three() -> (Arc<Net>, Vec<(String, SessionEpoch)>) {
    let net = Net::new(3).await;
    net.fates(|label| match label {
        "summary" | "resync" => Fate::Unsent,
        _ => Fate::Passes,
    });
    let ids = (0..).map(|n| format!("d{n:03}"));
    let mut clients = Vec::new();
    for (id, node) in ids.filter(|id| shard(id) == shard("d")).zip([1, 1, 2]) {
        let epoch = net.connect(node, &id, hello(None)).await.expect("admitted");
        clients.push((id, epoch));
    }
    (net, clients)
}

/// What the owner says to a summary of node 1.
async fn agrees(net: &Net, open: &[(String, SessionEpoch)], unsettled: &[&str]) -> bool {
    let owner = net.router(net.owner(shard("d")).expect("owned"));
    let of = owner.local().numbered(shard("d")).expect("a shard");
    let open = open.iter();
    let summary = CompareDigest {
        shard: of.id,
        term: of.term().expect("served"),
        boot: 1,
        open: open
            .map(|(id, epoch)| Digest::of(&client(id), *epoch))
            .sum(),
        unsettled: unsettled.iter().map(|id| client(id)).collect(),
    };
    let answer = owner.serve(NodeId(1), FleetRequest::Digest(Box::new(summary)));
    answer.await == FleetResponse::DigestMatches(DigestMatches(true))
}

#[tokio::test]
async fn an_owner_agrees_to_a_summary_of_just_the_connections_that_it_has() {
    let (net, all) = three().await;
    assert!(agrees(&net, &all[..2], &[]).await);
    assert!(!agrees(&net, &all[..1], &[]).await, "one is missing");
    assert!(!agrees(&net, &all, &[]).await, "one is another gateway's");
    let older = (all[1].0.clone(), SessionEpoch(all[1].1.0 - 1));
    assert!(!agrees(&net, &[all[0].clone(), older], &[]).await);
    let unsettled = [all[1].0.as_str(), all[2].0.as_str(), "unknown"];
    assert!(agrees(&net, &all[..1], &unsettled).await);
}

#[tokio::test]
async fn g7_no_summary_hides_that_connections_were_called_lost() {
    let (net, all) = three().await;
    net.sees(3, 1, Reach::Gone);
    assert!(!agrees(&net, &all[..2], &[]).await, "it may be dead");
    net.becomes(3, &all[0].0, Presence::Stale).await;
    net.sees(3, 1, Reach::Connected);
    assert!(!agrees(&net, &all[..2], &[]).await);
}

#[tokio::test]
async fn g7_a_summary_answers_a_new_owner_for_all_connections() {
    let (net, all) = three().await;
    net.give_all(Some(2));
    net.settled().await;
    assert!(agrees(&net, &all[..2], &[]).await);
    eventually("nobody is waited for", || !net.is_calling()).await;
    assert_eq!(count(&net.router(2), Presence::Online), 3);
}

#[tokio::test]
async fn gateways_tell_a_new_owner_a_summary_unless_a_node_does_not_know_what_that_is() {
    for (release, is_told) in [(Release::THIS, true), (Release::FIRST, false)] {
        let net = Net::new(3).await;
        net.connect(1, "d", hello(None)).await.expect("admitted");
        net.site(1).nodes.set_oldest_release(release);
        net.give_all(Some(2));
        net.settled().await;
        let asked = |label| net.asked.lock().contains(&(NodeId(1), NodeId(2), label));
        eventually("the owner has heard all of it", || !net.is_calling()).await;
        if is_told {
            eventually("a summary is told", || asked("summary")).await;
        } else {
            assert!(asked("resync") && !asked("summary"));
        }
    }
}

#[tokio::test]
async fn g7_clients_of_a_gateway_that_is_slow_to_answer_are_doubted_only_when_its_link_is_down() {
    let (net, _) = three().await;
    net.give_all(Some(2));
    net.settled().await;
    let online = || count(&net.router(2), Presence::Online);
    for _ in 0..3 {
        net.clock.advance(Duration::from_secs(20));
        net.looked().await;
        a_while().await;
    }
    assert_eq!(online(), 3);
    net.sees(2, 1, Reach::Unreachable);
    a_while().await;
    net.clock.advance(Duration::from_secs(6));
    eventually("its clients are stale", || online() == 1).await;
}

#[tokio::test]
async fn g7_who_came_while_a_gateway_was_waited_for_is_lost_with_it_like_the_others() {
    let (net, _) = three().await;
    net.give_all(Some(2));
    net.settled().await;
    net.connect(1, "d", hello(None)).await.expect("admitted");
    let dead = net.kill(1);
    net.gone(&dead);
    net.becomes(2, "d", Presence::Stale).await;
}

/// Node 3 has had no lease for so long.
async fn lapse(net: &Net, span: Duration) {
    let of = net.router(3).local().numbered(shard("d")).expect("a shard");
    net.is_lapsed.store(true, Ordering::SeqCst);
    let is_noticed = || of.lapse.is_recent(net.clock.tick(), Duration::ZERO);
    eventually("the lapse is noticed", is_noticed).await;
    net.clock.advance(span);
    a_while().await;
}

#[tokio::test]
async fn g7_a_grace_that_ends_in_a_long_lapse_waits_for_the_word_of_its_gateway() {
    let (net, all) = three().await;
    net.sees(3, 1, Reach::Gone);
    net.becomes(3, &all[0].0, Presence::Stale).await;
    net.sees(3, 1, Reach::Connected);
    lapse(&net, Duration::from_secs(40)).await;
    net.is_lapsed.store(false, Ordering::SeqCst);
    let of = net.router(3).local().numbered(shard("d")).expect("a shard");
    eventually("its end is noticed", || of.lapse.long_ended().is_some()).await;
    net.clock.advance(Duration::from_secs(2));
    a_while().await;
    assert_eq!(net.presence(3, &all[0].0).await, Presence::Stale);
    net.all_pass();
    net.becomes(3, &all[0].0, Presence::Online).await;
}

#[tokio::test]
async fn an_owner_that_leads_without_a_lease_keeps_what_it_has_read() {
    let (net, _) = three().await;
    let of = net.router(3).local().numbered(shard("d")).expect("a shard");
    let term = of.term().expect("served");
    lapse(&net, Duration::from_secs(10)).await;
    assert_eq!(of.shown(), Some(term));

    net.give(of.id, None);
    eventually("who does not lead forgets", || of.shown().is_none()).await;
}
