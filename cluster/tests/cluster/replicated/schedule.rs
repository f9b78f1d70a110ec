//! Randomized fault schedules. Checks that acknowledged writes survive, each term has one owner, no
//! read is stale, and replicas converge.
//!
//! `UMBEL_SCHEDULES=100` runs more schedules. A failure prints its seed, and `UMBEL_SEED=n` runs
//! only that seed.

use std::{
    collections::BTreeMap,
    env,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use umbel_cluster::{Config, Shards};
use umbel_core::ids::{NodeId, ShardId, Term};
use umbel_storage::{Ledger, ProposeError, Table, Write};

use super::fixture::{TestCluster, node, set, within};

const NODES: u64 = 3;
const SHARDS: u16 = 2;
const WRITERS: u64 = 4;
const STEPS: usize = 14;
/// Time after which a writer treats the outcome as unknown.
const WRITE_TIMEOUT: Duration = Duration::from_millis(60);

fn quick(config: &mut Config) {
    config.heartbeat = Duration::from_millis(30);
    config.election_min = Duration::from_millis(100);
    config.election_max = Duration::from_millis(200);
    config.lease_margin = Duration::from_millis(30);
    config.snapshots.entries = 60;
    config.snapshots.check_interval = Duration::from_millis(50);
    config.snapshots.peer_tail_entries = 8;
    config.membership.lag_entries = 8;
    config.membership.catch_up_timeout = Duration::from_secs(2);
    config.membership.transfer_timeout = Duration::from_millis(500);
    config.membership.step_timeout = Duration::from_millis(500);
}

/// Counters of one key's writer.
#[derive(Default)]
struct Key {
    acknowledged: AtomicU64,
    proposed: AtomicU64,
}

/// State shared by all test tasks.
struct History {
    /// Nodes that run. Held for reading while a node is asked.
    running: RwLock<BTreeMap<NodeId, Arc<Shards>>>,
    keys: Vec<Key>,
    owners: Mutex<BTreeMap<(ShardId, Term), NodeId>>,
    stop: AtomicBool,
    reads: AtomicU64,
    /// A proposal was not answered at all.
    hung: AtomicBool,
}

fn shard_of(key: u64) -> ShardId {
    ShardId(u16::try_from(key % u64::from(SHARDS)).unwrap_or_default())
}

fn value_of(shards: &Shards, shard: ShardId, key: u64) -> Option<u64> {
    let name = format!("k{key}");
    let bytes = shards.get(shard, Table::Device, name.as_bytes()).ok()?;
    let Some(bytes) = bytes else { return Some(0) };
    String::from_utf8(bytes).ok()?.parse().ok()
}

impl History {
    fn owner(&self, shard: ShardId) -> Option<(Arc<Shards>, Term)> {
        let mut owners: Vec<_> = self
            .running
            .read()
            .iter()
            .filter_map(|(id, shards)| Some((*id, Arc::clone(shards), shards.term(shard)?)))
            .collect();
        // Pick at random, so that a split brain would get writes on both owners.
        let which = rand::rng().random_range(0..owners.len().max(1));
        if owners.is_empty() {
            return None;
        }
        let (id, shards, term) = owners.swap_remove(which);
        let first = *self.owners.lock().entry((shard, term)).or_insert(id);
        assert_eq!(first, id, "G2: two owners of shard {shard} in {term:?}");
        Some((shards, term))
    }

    fn owner_id(&self, shard: ShardId) -> Option<u64> {
        let (owner, _) = self.owner(shard)?;
        let running = self.running.read();
        let found = running.iter().find(|(_, at)| Arc::ptr_eq(at, &owner))?;
        Some(found.0.0)
    }

    /// Writes increasing values to one key.
    async fn write(self: Arc<Self>, key: u64) {
        let (shard, key_state) = (shard_of(key), &self.keys[usize::try_from(key).unwrap_or(0)]);
        let mut next_value = 1;
        while !self.stop.load(Ordering::Relaxed) {
            let Some((shards, term)) = self.owner(shard) else {
                sleep(Duration::from_millis(3)).await;
                continue;
            };
            key_state.proposed.store(next_value, Ordering::SeqCst);
            let writes = vec![Write::put(
                Table::Device,
                format!("k{key}"),
                next_value.to_string().into(),
            )];
            let receipt = shards.propose(shard, term, writes);
            let history = Arc::clone(&self);
            let mut receipt = tokio::spawn(async move {
                let result = timeout(Duration::from_secs(8), receipt).await;
                result.unwrap_or_else(|_| {
                    history.hung.store(true, Ordering::Relaxed);
                    Err(ProposeError::Unknown)
                })
            });
            // Time out, or a writer stuck on an isolated owner would never use the next one.
            let result = match timeout(WRITE_TIMEOUT, &mut receipt).await {
                Ok(result) => result.expect("answered"),
                Err(_) => Err(ProposeError::Unknown),
            };
            match result {
                Ok(()) => {
                    key_state.acknowledged.store(next_value, Ordering::SeqCst);
                    next_value += 1;
                },
                // The write may still commit, so do not reuse its value.
                Err(ProposeError::Unknown) => next_value += 1,
                Err(ProposeError::NotOwner | ProposeError::Busy | ProposeError::Quarantined) => {
                    sleep(Duration::from_millis(2)).await;
                },
                Err(other) => panic!("refused: {other}"),
            }
        }
    }

    /// Reads keys on their owners and checks that no read is stale.
    async fn read(self: Arc<Self>, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        while !self.stop.load(Ordering::Relaxed) {
            let key = rng.random_range(0..WRITERS);
            let (shard, key_state) = (shard_of(key), &self.keys[usize::try_from(key).unwrap_or(0)]);
            let acknowledged = key_state.acknowledged.load(Ordering::SeqCst);
            let nodes: Vec<Arc<Shards>> = self.running.read().values().cloned().collect();
            for shards in nodes {
                let Some(term) = shards.term(shard) else {
                    continue;
                };
                let value = value_of(&shards, shard, key);
                // A read is valid only if the term still holds afterward.
                if shards.term(shard) == Some(term)
                    && let Some(value) = value
                {
                    let proposed = key_state.proposed.load(Ordering::SeqCst);
                    assert!(
                        (acknowledged..=proposed).contains(&value),
                        "G4: k{key} is {value}, acknowledged {acknowledged}, proposed {proposed}"
                    );
                    self.reads.fetch_add(1, Ordering::Relaxed);
                }
            }
            sleep(Duration::from_millis(1)).await;
        }
    }
}

async fn fault(world: &mut TestCluster, history: &History, rng: &mut StdRng) -> String {
    let first = rng.random_range(1..=NODES);
    let second = first % NODES + 1;
    let third = second % NODES + 1;
    let isolation_ms = rng.random_range(300..700);
    let shard = ShardId(rng.random_range(0..SHARDS));
    match rng.random_range(0..12_u32) {
        0..=2 => {
            if !world.running().contains(&first) {
                return "nothing".to_owned();
            }
            history.running.write().remove(&node(first));
            world.kill(first).await;
            format!("kill {first}")
        },
        3..=4 => {
            revive(world, history).await;
            "revive".to_owned()
        },
        5 | 11 => {
            // Prefer the owner, because only it could serve stale data.
            let isolated = history.owner_id(shard).unwrap_or(first);
            let rest: Vec<NodeId> = (1..=NODES).filter(|id| *id != isolated).map(node).collect();
            world.net.partition(&[&[node(isolated)], &rest]);
            sleep(Duration::from_millis(isolation_ms)).await;
            format!("isolate {isolated}")
        },
        6 => {
            world.net.cut(node(first), node(second));
            format!("cut {first} from {second}")
        },
        7 => {
            world
                .net
                .set_delay(Duration::from_millis(rng.random_range(0..12)));
            "delay".to_owned()
        },
        8 => {
            world.net.heal();
            "heal".to_owned()
        },
        9 => {
            if let Some((shards, _)) = history.owner(shard) {
                drop(shards.transfer(shard, node(first)).await);
            }
            format!("transfer {shard} to {first}")
        },
        _ => {
            if let Some((shards, _)) = history.owner(shard) {
                let (voters, learners) = if rng.random() {
                    (set(&[1, 2, 3]), set(&[]))
                } else {
                    (set(&[first, second]), set(&[third]))
                };
                drop(shards.change_members(shard, voters, learners).await);
            }
            format!("change members of {shard}")
        },
    }
}

async fn revive(world: &mut TestCluster, history: &History) {
    for id in 1..=NODES {
        if !world.running().contains(&id) {
            world.boot(id).await;
            let shards = Arc::clone(&world.at(id).shards);
            history.running.write().insert(node(id), shards);
        }
    }
}

async fn run(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut world = TestCluster::with(NODES, SHARDS, quick).await;
    let running = (1..=NODES).map(|id| (node(id), Arc::clone(&world.at(id).shards)));
    let history = Arc::new(History {
        running: RwLock::new(running.collect()),
        keys: (0..WRITERS).map(|_| Key::default()).collect(),
        owners: Mutex::default(),
        stop: AtomicBool::new(false),
        reads: AtomicU64::new(0),
        hung: AtomicBool::new(false),
    });
    let mut tasks = JoinSet::new();
    for key in 0..WRITERS {
        tasks.spawn(Arc::clone(&history).write(key));
    }
    tasks.spawn(Arc::clone(&history).read(seed));
    let mut faults = Vec::new();
    for _ in 0..STEPS {
        faults.push(fault(&mut world, &history, &mut rng).await);
        sleep(Duration::from_millis(rng.random_range(20..400))).await;
        if let Some(task_result) = tasks.try_join_next() {
            panic!("seed {seed}, after {faults:?}: {task_result:?}");
        }
    }
    // G12: faults gone, everything heals without help.
    world.net.heal();
    world.net.set_delay(Duration::ZERO);
    revive(&mut world, &history).await;
    for key in 0..WRITERS {
        let key_state = &history.keys[usize::try_from(key).unwrap_or(0)];
        let before = key_state.acknowledged.load(Ordering::SeqCst);
        let next_write = async {
            while key_state.acknowledged.load(Ordering::SeqCst) <= before {
                sleep(Duration::from_millis(5)).await;
            }
        };
        within(
            &format!("seed {seed}: k{key} is written again after {faults:?}"),
            next_write,
        )
        .await;
    }
    history.stop.store(true, Ordering::Relaxed);
    while let Some(task_result) = within("tasks end", tasks.join_next()).await {
        task_result.unwrap_or_else(|error| panic!("seed {seed}, after {faults:?}: {error}"));
    }
    assert!(
        history.reads.load(Ordering::Relaxed) > 0,
        "reads were checked"
    );
    assert!(
        !history.hung.load(Ordering::Relaxed),
        "F9, seed {seed}: a proposal is answered, whatever happens"
    );
    assert_converged(&world, &history, seed).await;
}

/// Checks that all replicas converge on the last acknowledged value or a later proposal.
async fn assert_converged(world: &TestCluster, history: &History, seed: u64) {
    for key in 0..WRITERS {
        let (shard, key_state) = (
            shard_of(key),
            &history.keys[usize::try_from(key).unwrap_or(0)],
        );
        let acknowledged = key_state.acknowledged.load(Ordering::SeqCst);
        let proposed = key_state.proposed.load(Ordering::SeqCst);
        let (owner, _) = world.wait_for_owner(shard).await;
        let value = value_of(&world.at(owner).shards, shard, key).expect("readable");
        assert!(
            (acknowledged..=proposed).contains(&value),
            "G1, seed {seed}: k{key} is {value}, acknowledged {acknowledged}, proposed {proposed}"
        );
        let members = world.at(owner).shards.members(shard).expect("members");
        for member in members.voters.iter().chain(&members.learners) {
            let converged = async {
                while value_of(&world.at(member.0).shards, shard, key) != Some(value) {
                    sleep(Duration::from_millis(5)).await;
                }
            };
            within(
                &format!("seed {seed}: node {member} has k{key} = {value}"),
                converged,
            )
            .await;
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "how long a test runs is no setting of the node"
)]
#[tokio::test(flavor = "multi_thread")]
async fn g1_g2_g4_g12_hold_through_random_faults() {
    if let Some(seed) = env::var("UMBEL_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
    {
        return run(seed).await;
    }
    let count = env::var("UMBEL_SCHEDULES")
        .ok()
        .and_then(|count| count.parse().ok());
    for seed in 0..count.unwrap_or(1) {
        run(seed).await;
    }
}
