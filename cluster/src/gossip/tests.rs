//! Deterministic simulation of five members with a virtual clock and network.

mod net;
mod process;

use std::{collections::BTreeSet, time::Duration};

use net::{Net, address};
use umbel_core::{ids::NodeId, placement::Link};

use super::{encryption::PacketError, event::MembershipEvent};

const SECOND: Duration = Duration::from_secs(1);
const SEEDS: std::ops::Range<u64> = 0..8;

#[test]
fn all_nodes_discover_each_other_from_one_seed() {
    for seed in SEEDS {
        let mut net = Net::new(5, seed);
        net.until(SECOND * 10, "all see all", Net::all_see_all);
        for node in 0..5 {
            let seen = net.members(node);
            assert!(seen.iter().all(|m| m.zone == format!("zone-{}", m.node.0)));
            assert!(seen.iter().all(|m| m.link_address.port() == 1));
        }
        assert_eq!(net.refused, 0);
    }
}

/// Reliability 0.4: with these settings p50 2.8 s and p99 3.4 s.
#[test]
fn a_crashed_node_is_noticed_by_all() {
    let mut detection_times = Vec::new();
    for seed in SEEDS {
        let mut net = Net::formed(5, seed);
        net.crash(3);
        let crashed_at = net.now;
        net.until(SECOND * 15, "all see the crash", |net| {
            [0, 1, 2, 4].iter().all(|n| !net.sees(*n, 3))
        });
        detection_times.push(net.now.checked_sub(crashed_at).unwrap());
    }
    detection_times.sort();
    assert!(
        detection_times[detection_times.len() / 2] < SECOND * 6,
        "{detection_times:?}"
    );
}

#[test]
fn overloaded_members_take_longer_to_declare_a_peer_dead() {
    for seed in SEEDS {
        let mut net = Net::formed(5, seed);
        net.set_multiplier(6);
        net.run(SECOND);
        net.crash(3);
        net.run(SECOND * 10);
        assert!([0, 1, 2, 4].iter().all(|n| net.sees(*n, 3)));
        net.until(SECOND * 60, "all see the crash", |net| {
            [0, 1, 2, 4].iter().all(|n| !net.sees(*n, 3))
        });
    }
}

#[test]
fn a_restarted_node_rejoins_with_its_new_boot() {
    for seed in SEEDS {
        let mut net = Net::formed(5, seed);
        net.crash(2);
        net.run(SECOND * 5);
        net.boot(2, 9);
        net.until(SECOND * 10, "all see the new life", |net| {
            [0, 1, 3, 4].iter().all(|n| {
                let members = net.members(*n);
                members
                    .iter()
                    .any(|m| m.node.0 == 3 && m.boot.0 == 9 && m.alive)
            })
        });
        net.until(SECOND * 10, "and it sees all", Net::all_see_all);
    }
}

/// F9, G12, reliability 0.6: after one node is isolated for 20 s, the cluster heals in bounded time
/// and ignores that node's down reports.
#[test]
fn a_partition_heals_in_bounded_time_without_false_down_events() {
    for seed in SEEDS {
        let mut net = Net::formed(5, seed);
        let isolated = BTreeSet::from([4]);
        net.partition(&isolated);
        net.run(SECOND * 20);
        assert!((0..4).all(|n| !net.sees(n, 4)), "the partition is noticed");
        net.notices.clear();
        net.heal();
        net.until(SECOND * 10, "healed", Net::all_see_all);
        net.run(SECOND * 30);
        assert!(net.all_see_all());
        let false_downs = net.notices.iter().filter(|(observer, event, subject)| {
            *observer < 4 && *event == MembershipEvent::Down && subject.0 != 5
        });
        assert_eq!(false_downs.count(), 0, "seed {seed}: {:?}", net.notices);
    }
}

#[test]
fn halves_of_a_cluster_find_each_other_again() {
    for seed in SEEDS {
        let mut net = Net::formed(5, seed);
        net.partition(&BTreeSet::from([0, 1]));
        net.run(SECOND * 60);
        net.heal();
        net.until(SECOND * 15, "healed", Net::all_see_all);
    }
}

/// G12: foca alone never reconnects a fully isolated node.
#[test]
fn the_cluster_recovers_from_total_packet_loss() {
    for seed in SEEDS {
        let mut net = Net::formed(5, seed);
        net.loss = 1.0;
        net.run(SECOND * 60);
        net.loss = 0.0;
        net.until(SECOND * 15, "healed", Net::all_see_all);
    }
}

/// Reliability 0.5: packet loss rarely causes false positives, and the cluster recovers from them.
#[test]
fn five_percent_packet_loss_causes_no_lasting_failures() {
    let mut false_downs = 0;
    for seed in SEEDS {
        let mut net = Net::formed(5, seed);
        net.notices.clear();
        net.loss = 0.05;
        net.run(SECOND * 120);
        false_downs += net
            .notices
            .iter()
            .filter(|(_, event, _)| *event == MembershipEvent::Down)
            .count();
        net.loss = 0.0;
        net.until(SECOND * 15, "all are back", Net::all_see_all);
    }
    // Sixteen minutes of five nodes.
    assert!(false_downs <= 40, "{false_downs} false notices");
}

/// F8: a paused process resumes with overdue timers, and must not declare the other members dead
/// because of that.
#[test]
fn a_paused_node_declares_no_peer_dead() {
    for seed in SEEDS {
        let mut net = Net::formed(5, seed);
        net.pause(1);
        net.run(SECOND * 8);
        net.notices.clear();
        net.resume(1);
        net.run(SECOND * 10);
        let false_downs = net
            .notices
            .iter()
            .filter(|(_, event, subject)| *event == MembershipEvent::Down && subject.0 != 2);
        assert_eq!(false_downs.count(), 0, "seed {seed}: {:?}", net.notices);
        net.until(SECOND * 10, "it is back", Net::all_see_all);
    }
}

/// F29, T32: forged, replayed, cut, foreign packets change nothing.
#[test]
fn forged_replayed_truncated_and_foreign_packets_are_ignored() {
    let mut net = Net::formed(5, 1);
    net.record = true;
    net.run(SECOND * 5);
    net.record = false;
    let recorded = std::mem::take(&mut net.recorded);
    let before: Vec<_> = (0..5).map(|n| net.members(n)).collect();
    net.notices.clear();
    let mut refused = [0_u32; 4];
    for (to, packet) in &recorded {
        for (kind, count) in refused.iter_mut().enumerate() {
            let mut packet = packet.clone();
            match kind {
                0 => {},
                1 => packet.truncate(packet.len() / 2),
                2 => packet[20] ^= 0xff,
                _ => packet[6] ^= 0xff,
            }
            *count += u32::from(net.inject(*to, &packet).is_err());
        }
    }
    assert!(recorded.len() > 50);
    assert_eq!(refused, [u32::try_from(recorded.len()).unwrap(); 4]);
    net.run(SECOND * 10);
    let after: Vec<_> = (0..5).map(|n| net.members(n)).collect();
    assert_eq!(before, after);
    assert_eq!(net.notices, []);
}

/// T32: packets to or from an earlier boot are rejected after a restart.
#[test]
fn packets_of_earlier_boots_are_rejected() {
    let mut net = Net::formed(5, 2);
    net.record = true;
    net.run(SECOND * 5);
    net.record = false;
    let recorded = std::mem::take(&mut net.recorded);
    for node in 0..5 {
        net.crash(node);
    }
    net.run(SECOND);
    for node in 0..5 {
        net.boot(node, 2);
    }
    // Even before any peer is known, only packets addressed to the current boot are accepted.
    for (to, packet) in &recorded {
        let outcome = net.inject(*to, packet);
        assert!(outcome.is_err(), "an old packet was taken by {to}");
    }
    assert!((0..5).all(|node| net.members(node).is_empty()));
    net.until(SECOND * 10, "all see the new lives", |net| {
        net.all_see_all() && (0..5).all(|n| net.members(n).iter().all(|m| m.boot.0 == 2))
    });
}

#[test]
fn random_packets_do_not_affect_membership() {
    let mut net = Net::formed(3, 3);
    let before = net.members(0);
    for n in 0..100_000_u64 {
        let packet = net.random_packet(n);
        assert!(net.inject(0, &packet).is_err());
    }
    let mut refused = 0;
    // Worst case: authentic packets with random content.
    for n in 0..20_000_u64 {
        let packet = net.encrypted_random_packet(n);
        refused += u32::from(net.inject(0, &packet).is_err());
    }
    assert!(refused > 10_000, "nonsense is not refused");
    net.run(SECOND * 20);
    assert_eq!(before.len(), net.members(0).len());
    net.until(SECOND * 10, "all see all", Net::all_see_all);
}

#[test]
fn a_leave_is_detected_immediately() {
    let mut net = Net::formed(5, 4);
    net.leave(2);
    net.run(SECOND);
    assert!([0, 1, 3, 4].iter().all(|n| !net.sees(*n, 2)));
}

#[test]
fn a_packet_of_another_cluster_has_its_own_reject_reason() {
    let mut net = Net::formed(2, 5);
    let mut foreign = Net::foreign_cipher();
    let packet = foreign.encrypt(b"x").unwrap();
    assert_eq!(net.inject(0, &packet), Err(PacketError::Cluster));
    let address = address(0);
    assert_eq!(address.port(), 7000);
}

#[test]
fn all_nodes_suspect_a_cut_link_but_no_link_to_a_dead_node() {
    let mut net = Net::formed(5, 1);
    net.cut(0, 1);
    net.crash(4);
    net.core(0).set_unreachable([2, 5].map(NodeId).into());
    net.run(SECOND * 25);
    for n in 0..4 {
        assert_eq!(
            net.core(n).suspect_links(),
            [Link::new(NodeId(1), NodeId(2))].into()
        );
    }

    net.core(0).set_unreachable(BTreeSet::new());
    net.run(SECOND * 12);
    assert!((0..4).all(|n| net.core(n).suspect_links().is_empty()));
}
