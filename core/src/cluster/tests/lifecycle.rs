//! Nodes that are updated, drained, removed and lost.

use super::*;

/// A cluster of two nodes that both run this release; the second one's number.
fn updated() -> (Cluster, NodeId) {
    let mut cluster = Cluster::made();
    let second = cluster.join(1);
    for (node, port) in [(NodeId(1), 7000), (second, 7001)] {
        let version = Release::THIS.to_string();
        let addresses = profile(port).addresses;
        let report = Command::Report {
            node,
            addresses,
            version,
        };
        cluster.give(report).expect("updated");
    }
    (cluster, second)
}

#[test]
fn a_release_that_cannot_read_what_the_cluster_wrote_is_refused() {
    let (mut cluster, second) = updated();
    let report = |version: &str| Command::Report {
        node: second,
        addresses: profile(7001).addresses,
        version: version.to_owned(),
    };
    let refused = cluster.give(report("0.1.0")).expect_err("too old");
    let words = refused.to_string();
    assert!(
        words.contains("0.1.0 is too old")
            && words.contains(&format!("{} or later", Release::THIS)),
        "{words}"
    );
    assert_eq!(cluster.give(report("9.1.0")), Ok(Outcome::Done));
    // The oldest member counts, and nobody else.
    assert_eq!(cluster.give(report("9.0.0")), Ok(Outcome::Done));
    cluster.token(7);
    let newcomer = cluster.give(admit(7, 7));
    assert!(
        matches!(newcomer, Err(Rejected::TooOld { .. })),
        "{newcomer:?}"
    );
}

#[test]
fn a_drained_node_keeps_its_copies_until_it_is_removed() {
    let (mut cluster, second) = updated();
    let assign = |replicas: Vec<NodeId>, epoch| Command::Assign {
        shard: ShardId(0),
        replicas,
        learners: Vec::new(),
        epoch,
    };
    cluster
        .give(assign(vec![NodeId(1), second], 1))
        .expect("assigned");
    let remove = |force| Command::Remove {
        node: second,
        force,
    };
    cluster
        .give(Command::Drain { node: second })
        .expect("drains");
    cluster
        .give(Command::Drained { node: second })
        .expect("owns nothing");
    let state = |cluster: &Cluster| cluster.0.nodes[&second].state;
    for _ in 0..2 {
        cluster.give(remove(false)).expect("its copies go first");
        assert_eq!(state(&cluster), NodeState::Leaving);
    }
    cluster
        .give(Command::Undrain { node: second })
        .expect("it stays after all");
    assert_eq!(state(&cluster), NodeState::Active);
    for command in [
        Command::Drain { node: second },
        Command::Drained { node: second },
        remove(false),
    ] {
        cluster.give(command).expect("leaves");
    }
    cluster.give(assign(vec![NodeId(1)], 2)).expect("moved");
    cluster
        .give(Command::Drained { node: second })
        .expect("holds nothing");
    assert_eq!(state(&cluster), NodeState::Removed);
}

#[test]
fn what_is_left_of_a_lost_cluster_becomes_one_that_the_others_are_strangers_to() {
    let mut cluster = Cluster::made();
    let (second, third) = (cluster.join(1), cluster.join(2));
    cluster.token(9);
    let lost = cluster.0.clone();
    let new = Refounding {
        node: second,
        cluster: ClusterId(0xdef),
        authority: Authority {
            certificate: vec![2],
            key: Secret::new(b"another key".to_vec()),
        },
        gossip_key: Secret::new(vec![8; 32]),
        now: NOW + HOUR,
    };
    for row in refound(&lost, &new).expect("refounded") {
        cluster.0.apply(row);
    }
    let map = &cluster.0;
    assert_eq!(
        map.identity.map(|identity| identity.cluster),
        Some(new.cluster)
    );
    assert_eq!(map.authority.as_ref(), Some(&new.authority));
    assert!(
        map.shards
            .values()
            .all(|row| row.replicas == [second] && row.learners.is_empty())
    );
    assert!(map.is_removed(NodeId(1)) && map.is_removed(third) && !map.is_removed(second));
    assert!(map.tokens.is_empty() && map.requests.is_empty() && map.gossip_keys.len() == 1);
    assert!(map.counters.revision > lost.counters.revision);
    assert_eq!(cluster.join(5), NodeId(4), "no number is given twice");
    let same = Refounding {
        cluster: ClusterId(0xabc),
        ..new
    };
    assert!(
        refound(&lost, &same).is_err(),
        "its old nodes would be let in"
    );
}
