//! A rotation of the gossip key, step by step.

use super::*;

const STEP: Duration = Duration::from_secs(10);

fn rotate() -> Command {
    Command::RotateGossipKey {
        key: Secret::new(vec![7; 32]),
    }
}

fn key_ids(cluster: &Cluster) -> Vec<u32> {
    cluster.0.gossip_keys.keys().copied().collect()
}

#[test]
fn a_new_key_activates_after_propagation_and_the_old_one_is_deleted() {
    let mut cluster = Cluster::initialized();
    assert_eq!(cluster.0.time_until_next_key(NOW), None);
    let forget = |cluster: &mut Cluster, now| {
        cluster
            .submit_at(Command::ForgetGossipKeys, now)
            .expect("always allowed");
        key_ids(cluster)
    };
    let mut rotated_at = NOW;
    for old_key_id in 1..4 {
        cluster
            .submit_at(rotate(), rotated_at)
            .expect("no rotation is in progress");
        assert!(cluster.0.is_rotating_key());
        assert_eq!(cluster.0.active_gossip_key(rotated_at), Some(old_key_id));
        assert_eq!(cluster.0.time_until_next_key(rotated_at), Some(STEP));
        let activated_at = rotated_at + STEP;
        assert_eq!(
            cluster.0.active_gossip_key(activated_at),
            Some(old_key_id + 1)
        );
        assert_eq!(cluster.0.time_until_next_key(activated_at), None);
        assert_eq!(
            forget(&mut cluster, activated_at),
            [old_key_id, old_key_id + 1],
            "a slow node may still encrypt with the old key"
        );
        assert!(!cluster.0.has_retired_key(activated_at));
        assert!(cluster.0.has_retired_key(activated_at + STEP));
        assert_eq!(forget(&mut cluster, activated_at + STEP), [old_key_id + 1]);
        assert!(!cluster.0.is_rotating_key());
        rotated_at = rotated_at + HOUR;
    }
}

#[test]
fn a_rotation_waits_for_the_one_before() {
    let mut cluster = Cluster::initialized();
    cluster.submit(rotate()).expect("the first");
    for later in [NOW, NOW + STEP, NOW + HOUR] {
        let refused = cluster.submit_at(rotate(), later);
        assert!(matches!(
            refused,
            Err(ClusterCommandError::TooMany { max: 2, .. })
        ));
    }
    cluster
        .submit_at(Command::ForgetGossipKeys, NOW + HOUR)
        .expect("spent");
    cluster.submit_at(rotate(), NOW + HOUR).expect("the next");
}

/// The leader's clock was an hour ahead when it created the key, and has been corrected.
#[test]
fn a_future_timestamp_does_not_stall_the_rotation() {
    let mut cluster = Cluster::initialized();
    cluster.submit_at(rotate(), NOW + HOUR).expect("the first");
    assert_eq!(cluster.0.active_gossip_key(NOW), Some(2));
    assert_eq!(cluster.0.time_until_next_key(NOW), None);
    cluster
        .submit(Command::ForgetGossipKeys)
        .expect("always allowed");
    assert_eq!(key_ids(&cluster), [2]);
}
