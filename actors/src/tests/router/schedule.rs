//! Seeded random schedules of owner changes, node failures, partitions, connects and disconnects.
//! Each run then heals the cluster and checks the invariants. `UMBEL_SCHEDULES=100` runs more
//! schedules, and `UMBEL_SEED=n` runs one.

use std::{collections::BTreeMap, time::Duration};

use umbel_core::{
    device::{Connect, DisconnectReason, Presence},
    ids::{SessionEpoch, ShardId},
};
use umbel_storage::nodes::Reachability;

use super::net::{SHARDS, TestCluster};
use crate::tests::{client, connect_request, eventually, will};

const NODES: u64 = 3;
const CLIENTS: u64 = 8;
const STEPS: u64 = 60;

pub(crate) struct SeededRng(pub(crate) u64);

impl SeededRng {
    /// Splitmix64.
    pub(crate) fn below(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % sides
    }
}

#[derive(Clone, Debug)]
struct AcceptedConnection {
    epoch: SessionEpoch,
    will: String,
    /// `Some` after a graceful disconnect, with whether the owner recorded it immediately.
    graceful_disconnect: Option<bool>,
}

struct Run {
    net: std::sync::Arc<TestCluster>,
    dice: SeededRng,
    boots: BTreeMap<u64, u64>,
    dead: BTreeMap<u64, std::sync::Arc<super::net::TestNode>>,
    accepted: BTreeMap<String, Vec<AcceptedConnection>>,
    connects: u64,
    log: Vec<String>,
}

impl Run {
    async fn new(seed: u64) -> Self {
        Self {
            net: TestCluster::new(NODES).await,
            dice: SeededRng(seed),
            boots: (1..=NODES).map(|node| (node, 1)).collect(),
            dead: BTreeMap::new(),
            accepted: BTreeMap::new(),
            connects: 0,
            log: Vec::new(),
        }
    }

    fn alive(&mut self) -> u64 {
        loop {
            let node = 1 + self.dice.below(NODES);
            if !self.dead.contains_key(&node) {
                return node;
            }
        }
    }

    async fn step(&mut self) {
        match self.dice.below(20) {
            0..=7 => self.connect().await,
            8..=10 => self.end().await,
            11..=13 => {
                let shard = ShardId(u16::try_from(self.dice.below(SHARDS.into())).expect("few"));
                let node = self.alive();
                self.log.push(format!("{shard} to {node}"));
                self.net.set_owner(shard, Some(node));
            },
            14 => self.kill(),
            15 => self.revive().await,
            16 => self.link(true),
            17 => self.link(false),
            _ => {
                let seconds = self.dice.below(8);
                self.log.push(format!("{seconds} s"));
                self.net.clock.advance(Duration::from_secs(seconds));
                tokio::time::sleep(Duration::from_millis(5)).await;
            },
        }
    }

    async fn connect(&mut self) {
        let node = self.alive();
        let id = format!("c{}", self.dice.below(CLIENTS));
        self.connects += 1;
        let topic = format!("will/{id}/{}", self.connects);
        let request = Connect {
            session_expiry: [0, 3600][usize::from(self.dice.below(2) == 1)],
            ..connect_request(Some(will(&topic, 0)))
        };

        let opened = self.net.connect(node, &id, request).await;
        self.log.push(format!("{id} at {node}: {opened:?}"));
        let Ok(epoch) = opened else { return };

        let connections = self.accepted.entry(id).or_default();
        assert!(
            connections.iter().all(|one| one.epoch < epoch),
            "an epoch came again"
        );
        connections.push(AcceptedConnection {
            epoch,
            will: topic,
            graceful_disconnect: None,
        });
    }

    async fn end(&mut self) {
        let node = self.alive();
        let open: Vec<_> = self
            .net
            .node(node)
            .open
            .lock()
            .clone()
            .into_iter()
            .collect();
        if open.is_empty() {
            return;
        }
        let index = self.dice.below(open.len() as u64);
        let (id, epoch) = open[usize::try_from(index).expect("few")].clone();

        let is_graceful = self.dice.below(2) == 0;
        let reason = if is_graceful {
            DisconnectReason::ClientInitiated
        } else {
            DisconnectReason::ConnectionLost
        };
        let result = self.net.disconnect(node, id.as_str(), epoch, reason).await;
        self.log.push(format!(
            "{id} disconnects from {node} (graceful: {is_graceful}): {result:?}"
        ));

        let accepted = self
            .accepted
            .get_mut(id.as_str())
            .expect("an accepted connection");
        let accepted = accepted
            .iter_mut()
            .find(|connection| connection.epoch == epoch)
            .expect("an accepted connection");
        accepted.graceful_disconnect = is_graceful.then_some(result.is_ok());
    }

    fn kill(&mut self) {
        if !self.dead.is_empty() {
            return;
        }
        let node = self.alive();
        self.log.push(format!("{node} dies"));
        let killed = self.net.kill(node);
        self.dead.insert(node, killed);
        for number in 0..SHARDS {
            if self.net.owner(ShardId(number)) == Some(node) {
                let new_owner = self.alive();
                self.net.set_owner(ShardId(number), Some(new_owner));
            }
        }
        if self.dice.below(2) == 0 {
            self.net.confirm_dead(&self.dead[&node]);
        }
    }

    async fn revive(&mut self) {
        let Some((node, site)) = self.dead.pop_first() else {
            return;
        };
        self.log.push(format!("{node} starts"));
        self.net.confirm_dead(&site);
        let boot = self.boots.get_mut(&node).expect("known");
        *boot += 1;
        self.net.start(node, *boot).await;
    }

    fn link(&mut self, is_cut: bool) {
        let (from, to) = (self.alive(), self.alive());
        if from == to {
            return;
        }
        self.log.push(format!("{from} to {to} cut {is_cut}"));
        for (source, target) in [(from, to), (to, from)] {
            self.net.cut(source, target, is_cut);
            let reachability = match (is_cut, self.dice.below(2)) {
                (false, _) => Reachability::Connected,
                (true, 0) => Reachability::Unreachable,
                (true, _) => Reachability::Gone,
            };
            self.net.set_reachability(source, target, reachability);
        }
    }

    async fn heal(&mut self) {
        self.revive().await;
        for from in 1..=NODES {
            for to in (1..=NODES).filter(|to| *to != from) {
                self.net.cut(from, to, false);
                self.net.set_reachability(from, to, Reachability::Connected);
            }
        }
        self.net.wait_until_served().await;
    }

    fn holders(&self, id: &str) -> Vec<(u64, SessionEpoch)> {
        let open = |node| self.net.node(node).open.lock().get(&client(id)).copied();
        let holders = (1..=NODES).filter_map(|node| Some((node, open(node)?)));
        holders.collect()
    }

    /// Checks the invariants. Returns the numbers of connections, open connections and wills that
    /// were checked.
    async fn check_invariants(&mut self) -> (usize, usize, usize) {
        let mut totals = (0, 0, 0);
        for (id, connections) in self.accepted.clone() {
            let last = connections.last().expect("at least one connection");
            eventually("no superseded connection is open", || {
                let holders = self.holders(&id);
                holders.len() <= 1 && holders.iter().all(|holder| holder.1 == last.epoch)
            })
            .await;
        }

        for _ in 0..3 {
            // Give the gateways real time to respond before their timeout.
            tokio::time::sleep(Duration::from_millis(400)).await;
            self.net.clock.advance(Duration::from_secs(12));
        }
        self.net.clock.advance(Duration::from_secs(40));

        for (id, connections) in self.accepted.clone() {
            let last = connections.last().expect("at least one connection");
            let is_connected = !self.holders(&id).is_empty();
            let expected = if is_connected {
                Presence::Online
            } else {
                Presence::Offline
            };
            self.net.wait_for_presence(1, &id, expected).await;
            totals.1 += usize::from(is_connected);

            for connection in &connections {
                let count = self.net.count(&connection.will);
                totals.0 += 1;
                totals.2 += count;
                assert!(count <= 1, "{id}: {count} wills of {connection:?}");
                let is_open = is_connected && connection.epoch == last.epoch;
                assert!(
                    !(is_open && count > 0),
                    "{id}: will of a connected client: {connection:?}"
                );
                assert!(
                    !(connection.graceful_disconnect == Some(true) && count > 0),
                    "{id}: will after a graceful disconnect: {connection:?}"
                );
            }

            // An unacknowledged connect may have followed.
            let record = self.net.view(1, &id).await.expect("known").record;
            if !is_connected && last.graceful_disconnect.is_none() && record.epoch == last.epoch {
                assert_eq!(self.net.count(&last.will), 1, "{id}: no will of {last:?}");
            }
        }
        totals
    }
}

fn seeds() -> std::ops::Range<u64> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the environment selects the seeds"
    )]
    let number = |name| std::env::var(name).ok()?.parse().ok();
    match number("UMBEL_SEED") {
        Some(seed) => seed..seed + 1,
        None => 1..1 + number("UMBEL_SCHEDULES").unwrap_or(6),
    }
}

/// G6, G7, G8, F3, F4: epochs are unique, at most one connection is open, wills are published once
/// and only when due, and presence converges.
#[tokio::test(start_paused = true)]
async fn random_faults_leave_presence_converged_and_wills_published_once() {
    let mut totals = (0, 0, 0);
    for seed in seeds() {
        let mut run = Run::new(seed).await;
        for _ in 0..STEPS {
            run.step().await;
        }
        run.heal().await;

        let log = std::mem::take(&mut run.log);
        let check = tokio::spawn(async move { run.check_invariants().await });
        match check.await {
            Ok(counts) => {
                totals = (
                    totals.0 + counts.0,
                    totals.1 + counts.1,
                    totals.2 + counts.2,
                );
            },
            Err(error) => panic!("seed {seed}: {error}\n{}", log.join("\n")),
        }
    }

    let (connections, open, wills) = totals;
    tracing::info!(connections, open, wills, "looked at");
    assert!(
        open > 0 && wills > 0,
        "vacuous run: {connections} connections, {open} open, {wills} wills"
    );
}
