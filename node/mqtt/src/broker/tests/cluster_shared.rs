//! Shared groups with members on several nodes.

use std::time::Duration;

use umbel_core::{
    ids::ShardId,
    message::{Message, Qos},
};
use umbel_storage::{Ledger, Reach, Refusal, Table};

use super::{
    fixture::{V5, hello, messages},
    homes::{durable, payloads, subscribe, take},
    net::{Net, SHARDS, a_while, eventually, message, payloads_of},
};

const ALL: [Qos; 3] = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];

/// Publishes from a node and says what became of it.
async fn done(net: &Net, node: u64, topic: &str, payload: &str, qos: Qos) {
    let published = net
        .broker(node)
        .publish_external(message(topic, payload, qos));
    assert_eq!(published.await, Ok(()));
}

#[tokio::test]
async fn one_member_of_a_group_in_the_whole_cluster_gets_each_message() {
    let net = Net::new(3).await;
    let mut members = Vec::new();
    for node in 1..=3 {
        let mut member = net.connect(node, hello(&format!("m{node}"), V5)).await;
        subscribe(&mut member, "$share/g/a", Qos::AtLeastOnce).await;
        members.push(member);
    }
    net.converged().await;
    // all publishers are on one node
    for number in 0..90 {
        done(&net, 1, "a", &number.to_string(), ALL[number % 3]).await;
    }
    let mut shares = [0; 3];
    eventually("each message comes", || {
        for (share, member) in shares.iter_mut().zip(&mut members) {
            *share += member.payloads().len();
        }
        shares.iter().sum::<usize>() >= 90
    })
    .await;
    assert_eq!(shares.iter().sum::<usize>(), 90);
    assert!(shares.iter().all(|share| *share >= 15), "{shares:?}");
}

#[tokio::test]
async fn members_on_other_nodes_take_turns() {
    let net = Net::new(3).await;
    let mut two = net.connect(2, hello("two", V5)).await;
    let mut three = net.connect(3, hello("three", V5)).await;
    subscribe(&mut two, "$share/g/a", Qos::AtLeastOnce).await;
    subscribe(&mut three, "$share/g/a", Qos::AtLeastOnce).await;
    net.converged().await;
    for number in 0..20 {
        done(&net, 1, "a", &number.to_string(), ALL[number % 3]).await;
    }
    let (mut first, mut second) = (0, 0);
    eventually("each message comes", || {
        first += two.payloads().len();
        second += three.payloads().len();
        first + second >= 20
    })
    .await;
    assert_eq!(first + second, 20);
    assert!(first >= 5 && second >= 5, "{first} and {second}");
}

#[tokio::test]
async fn an_absent_member_takes_a_message_only_if_nobody_is_connected() {
    let net = Net::new(3).await;
    let name = net.name_at(2, "absent");
    let mut absent = net.connect(2, durable(&name)).await;
    subscribe(&mut absent, "$share/g/a", Qos::AtLeastOnce).await;
    absent.disconnect().await;
    let mut present = net.connect(3, hello("present", V5)).await;
    subscribe(&mut present, "$share/g/a", Qos::AtLeastOnce).await;
    net.converged().await;
    for number in 0..6 {
        done(&net, 1, "a", &number.to_string(), Qos::AtLeastOnce).await;
    }
    assert_eq!(take(&mut present, 6).await.len(), 6);
    present.disconnect().await;
    net.converged().await;
    for number in 6..9 {
        done(
            &net,
            1 + number % 3,
            "a",
            &number.to_string(),
            Qos::AtLeastOnce,
        )
        .await;
    }
    let mut absent = net.connect(1, durable(&name)).await;
    let got = take(&mut absent, 3).await;
    let payloads: Vec<_> = got.iter().map(|got| got.payload.as_str()).collect();
    assert_eq!(payloads, ["6", "7", "8"]);
    // it is connected now, and that is known
    net.converged().await;
    done(&net, 3, "a", "9", Qos::AtMostOnce).await;
    assert_eq!(payloads_of(&mut absent, 1).await, ["9"]);
}

#[tokio::test]
async fn a_group_whose_node_is_gone_falls_through_to_the_next() {
    let net = Net::new(3).await;
    let mut two = net.connect(2, hello("two", V5)).await;
    let mut three = net.connect(3, hello("three", V5)).await;
    subscribe(&mut two, "$share/g/a", Qos::AtLeastOnce).await;
    subscribe(&mut three, "$share/g/a", Qos::AtLeastOnce).await;
    net.break_link(1, 2, Reach::Unreachable);
    for number in 0..12 {
        done(&net, 1, "a", &number.to_string(), ALL[number % 3]).await;
    }
    assert_eq!(payloads_of(&mut three, 12).await.len(), 12);
}

#[tokio::test]
async fn what_a_member_had_when_its_node_died_goes_to_another() {
    let mut net = Net::new(3).await;
    let mut dies = net.connect(2, hello("dies", V5)).await;
    subscribe(&mut dies, "$share/g/a", Qos::AtLeastOnce).await;
    net.converged().await;
    for number in 0..10 {
        done(&net, 1, "a", &number.to_string(), Qos::AtLeastOnce).await;
    }
    let got = payloads_of(&mut dies, 10).await;
    assert_eq!(got.len(), 10);
    let mut works = net.connect(3, hello("works", V5)).await;
    subscribe(&mut works, "$share/g/a", Qos::AtLeastOnce).await;
    net.kill(2, 3);
    let _nobody_closes_it = dies;
    let mut left = payloads_of(&mut works, 10).await;
    left.sort();
    assert_eq!(left, got);
}

#[tokio::test]
async fn what_a_member_acknowledged_is_not_kept_for_others() {
    let mut net = Net::new(3).await;
    let mut dies = net.connect(2, hello("dies", V5)).await;
    subscribe(&mut dies, "$share/g/a", Qos::AtLeastOnce).await;
    net.converged().await;
    for number in 0..4 {
        done(&net, 1, "a", &number.to_string(), Qos::AtLeastOnce).await;
    }
    take(&mut dies, 4).await;
    eventually("the publisher's node hears of it", || {
        net.broker(1).copies_lent() == 0
    })
    .await;
    let mut works = net.connect(3, hello("works", V5)).await;
    subscribe(&mut works, "$share/g/a", Qos::AtLeastOnce).await;
    net.kill(2, 3);
    let _nobody_closes_it = dies;
    done(&net, 1, "a", "next", Qos::AtLeastOnce).await;
    assert_eq!(payloads_of(&mut works, 1).await, ["next"]);
}

#[tokio::test]
async fn nothing_is_kept_for_others_of_what_a_member_never_acknowledges() {
    let net = Net::new(2).await;
    let mut listens = net.connect(2, hello("listens", V5)).await;
    subscribe(&mut listens, "$share/g/a", Qos::AtMostOnce).await;
    net.converged().await;
    for number in 0..4 {
        done(&net, 1, "a", &number.to_string(), Qos::AtLeastOnce).await;
    }
    assert_eq!(payloads_of(&mut listens, 4).await.len(), 4);
    eventually("the publisher's node forgets them", || {
        net.broker(1).copies_lent() == 0
    })
    .await;
}

#[tokio::test]
async fn nothing_is_kept_for_others_of_what_expired_while_a_member_hung() {
    let net = Net::with(2, |config| config.queue_messages_max = 2).await;
    let mut hangs = net.connect(2, hello("hangs", V5).receive_maximum(1)).await;
    subscribe(&mut hangs, "$share/g/a", Qos::AtLeastOnce).await;
    net.converged().await;
    let now = net.broker(1).now();
    for _ in 0..3 {
        let old = Message {
            expires_at: Some(now + Duration::from_secs(5)),
            ..message("a", "old", Qos::AtLeastOnce)
        };
        assert_eq!(net.broker(1).publish_external(old).await, Ok(()));
        hangs.hear();
    }
    net.clock.advance_seconds(6);
    let new = Message {
        received_at: net.broker(1).now(),
        ..message("a", "new", Qos::AtLeastOnce)
    };
    assert_eq!(net.broker(1).publish_external(new).await, Ok(()));
    let mut works = net.connect(2, hello("works", V5)).await;
    subscribe(&mut works, "$share/g/a", Qos::AtLeastOnce).await;
    hangs.lose().await;
    assert_eq!(payloads(&take(&mut works, 1).await), ["new"]);
    eventually("the publisher's node forgets them", || {
        net.broker(1).copies_lent() == 0
    })
    .await;
}

#[tokio::test]
async fn nothing_is_kept_for_others_of_what_finds_no_room_to_wait_for_them() {
    let net = Net::new(2).await;
    let mut leaves = net.connect(2, hello("leaves", V5)).await;
    subscribe(&mut leaves, "$share/g/a", Qos::AtLeastOnce).await;
    net.converged().await;
    done(&net, 1, "a", "x", Qos::AtLeastOnce).await;
    assert_eq!(payloads_of(&mut leaves, 1).await, ["x"]);
    assert_eq!(net.broker(1).copies_lent(), 1);
    net.broker(2).fill_leftovers();
    leaves.lose().await;
    eventually("the publisher's node forgets it", || {
        net.broker(1).copies_lent() == 0
    })
    .await;
}

#[tokio::test]
async fn what_another_member_took_does_not_come_again_though_its_row_stayed_for_a_while() {
    let net = Net::new(2).await;
    let name = net.name_at(1, "gone");
    let shard = ShardId::of(&name, SHARDS);
    let mut gone = net.connect(1, durable(&name)).await;
    subscribe(&mut gone, "$share/g/a", Qos::AtLeastOnce).await;
    gone.lose().await;
    net.converged().await;
    done(&net, 2, "a", "job", Qos::AtLeastOnce).await;
    // its session ends, and a member comes that takes what it left
    net.connect(1, hello(&name, V5)).await.disconnect().await;
    net.ledger.refuse(Some(Refusal::Busy));
    let proposals = net.ledger.proposals();
    let mut works = net.connect(2, hello("works", V5)).await;
    let mut got = messages(works.subscribe("$share/g/a", Qos::AtLeastOnce));
    eventually("it comes", || {
        got.extend(works.messages());
        !got.is_empty()
    })
    .await;
    assert_eq!(payloads(&got), ["job"]);
    works.puback(got[0].id);
    eventually("its row cannot be deleted", || {
        net.ledger.proposals() > proposals
    })
    .await;
    net.ledger.refuse(None);
    eventually("its row is deleted", || {
        let left = net
            .ledger
            .scan(shard, Table::Queue, name.as_bytes(), None, 1);
        left.expect("healthy").is_empty()
    })
    .await;
    net.move_shard(shard, 2);
    net.converged().await;
    done(&net, 1, "a", "next", Qos::AtLeastOnce).await;
    assert_eq!(payloads(&take(&mut works, 1).await), ["next"]);
}

#[tokio::test]
async fn a_worker_that_moves_from_node_to_node_misses_nothing() {
    let net = Net::new(3).await;
    let name = net.name_at(1, "worker");
    let mut worker = net.connect(1, durable(&name)).await;
    subscribe(&mut worker, "$share/g/a", Qos::AtLeastOnce).await;
    net.converged().await;
    let mut got = std::collections::BTreeSet::new();
    for round in 0..30_u64 {
        // nobody waits until the others have heard that it comes or goes
        let publish = |node: u64| {
            let payload = format!("{round}-{node}");
            net.broker(node)
                .publish_external(message("a", &payload, Qos::AtLeastOnce))
        };
        let (one, two, three) = (publish(1), publish(2), publish(3));
        let moves = async {
            worker.disconnect().await;
            net.connect(round % 3 + 1, durable(&name)).await
        };
        let (back, one, two, three) = tokio::join!(moves, one, two, three);
        worker = back;
        assert_eq!([one, two, three], [Ok(()); 3]);
        got.extend(
            take(&mut worker, 0)
                .await
                .into_iter()
                .map(|got| got.payload),
        );
    }
    while got.len() < 90 {
        got.extend(
            take(&mut worker, 1)
                .await
                .into_iter()
                .map(|got| got.payload),
        );
    }
}

#[tokio::test]
async fn a_client_that_began_anew_gets_nothing_of_its_old_session_when_its_shard_moves() {
    let net = Net::new(3).await;
    let name = net.name_at(2, "worker");
    let mut worker = net.connect(1, durable(&name)).await;
    subscribe(&mut worker, "$share/g/a", Qos::AtLeastOnce).await;
    worker.lose().await;
    net.converged().await;
    let sent: Vec<_> = (0..3).map(|number| number.to_string()).collect();
    for payload in &sent {
        done(&net, 3, "a", payload, Qos::AtLeastOnce).await;
    }
    let anew = durable(&name).change(|connect| connect.clean_start = true);
    let mut anew = net.connect(1, anew).await;
    subscribe(&mut anew, "b", Qos::AtLeastOnce).await;
    // nobody took what the old session left
    let shard = ShardId::of(&name, SHARDS);
    net.move_shard(shard, 3);
    net.converged().await;
    done(&net, 1, "b", "new", Qos::AtLeastOnce).await;
    assert_eq!(payloads(&take(&mut anew, 1).await), ["new"]);
    let mut other = net.connect(1, hello("other", V5)).await;
    subscribe(&mut other, "$share/g/a", Qos::AtLeastOnce).await;
    let mut got = payloads_of(&mut other, 3).await;
    got.sort();
    assert_eq!(got, sent);
    anew.lose().await;
    net.move_shard(shard, 2);
    net.converged().await;
    let mut anew = net.connect(1, durable(&name)).await;
    done(&net, 1, "b", "last", Qos::AtLeastOnce).await;
    assert_eq!(payloads(&take(&mut anew, 1).await), ["last"]);
}

#[tokio::test]
async fn what_waits_for_another_member_outlives_also_the_next_sessions_of_its_client() {
    let net = Net::new(3).await;
    let name = net.name_at(2, "worker");
    let mut worker = net.connect(1, durable(&name)).await;
    subscribe(&mut worker, "$share/g/a", Qos::AtLeastOnce).await;
    worker.lose().await;
    net.converged().await;
    done(&net, 3, "a", "left", Qos::AtLeastOnce).await;
    let anew = || durable(&name).change(|connect| connect.clean_start = true);
    for round in 0..3 {
        let mut anew = net.connect(1, anew()).await;
        subscribe(&mut anew, "b", Qos::AtLeastOnce).await;
        if round == 1 {
            anew.lose().await;
            net.converged().await;
            done(&net, 3, "b", "for nobody", Qos::AtLeastOnce).await;
        }
    }
    // no other member has come yet, and what the owner had in memory is lost
    let shard = ShardId::of(&name, SHARDS);
    net.move_shard(shard, 3);
    net.converged().await;
    let mut other = net.connect(1, hello("other", V5)).await;
    subscribe(&mut other, "$share/g/a", Qos::AtLeastOnce).await;
    assert_eq!(payloads_of(&mut other, 1).await, ["left"]);
    let mut again = net.connect(1, durable(&name)).await;
    a_while().await;
    assert!(again.messages().is_empty());
}

#[tokio::test]
async fn what_came_while_all_members_were_away_goes_to_whoever_is_back_first() {
    let net = Net::new(3).await;
    let names = [1, 2, 3].map(|node| net.name_at(node, "worker"));
    for name in &names {
        let mut worker = net.connect(1, durable(name)).await;
        subscribe(&mut worker, "$share/g/a", Qos::ExactlyOnce).await;
        worker.lose().await;
    }
    net.converged().await;
    let mut sent = Vec::new();
    for number in 10..40 {
        done(&net, 1, "a", &number.to_string(), ALL[1 + number % 2]).await;
        sent.push(number.to_string());
    }
    for site in &net.sites {
        site.broker.start_upkeep();
    }
    let mut back = net.connect(2, durable(&names[0]).receive_maximum(4)).await;
    let got = take(&mut back, 30).await;
    let mut got = payloads(&got);
    got.sort_unstable();
    assert_eq!(got, sent, "each once");
    // and whoever comes later finds nothing of it
    for name in &names[1..] {
        let mut late = net.connect(3, durable(name)).await;
        a_while().await;
        assert!(late.messages().is_empty());
    }
}

#[tokio::test]
async fn a_full_group_whose_members_are_away_on_another_node_holds_nobody_up() {
    let net = Net::with(2, |config| config.stored_messages_max = 2).await;
    let name = net.name_at(2, "away");
    let mut away = net.connect(2, durable(&name)).await;
    subscribe(&mut away, "$share/g/a", Qos::AtLeastOnce).await;
    away.lose().await;
    net.converged().await;
    for number in 0..4 {
        done(&net, 1, "a", &number.to_string(), Qos::AtLeastOnce).await;
    }
    let mut away = net.connect(1, durable(&name)).await;
    assert_eq!(payloads(&take(&mut away, 2).await), ["0", "1"]);
}
