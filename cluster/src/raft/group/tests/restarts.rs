//! Model-based test of one shard across crashes and faults.
//!
//! Invariant: after any sequence of writes, lost responses, snapshots, crashes and corruption, each
//! key holds the last acknowledged value or a later unacknowledged one.

use std::collections::BTreeMap;

use proptest::prelude::*;
use tokio::runtime::Builder;

use super::*;

const KEYS: u8 = 4;

#[derive(Clone, Debug)]
enum Step {
    /// Writes a key and gets the answer.
    Write(u8),
    /// Writes a key while the disk hangs, then crashes. The flag decides whether the write became
    /// durable.
    Unanswered(u8, bool),
    /// Proposes a batch with a stale term.
    Stale(u8),
    Snapshot,
    /// The process is killed: log and state are what was durable.
    Crash,
    /// The process ends and starts again; rows are kept by the state in memory.
    Restart,
    /// Rows are damaged; noticed at the next start.
    Damage,
    /// Deletes rows and snapshots, if the log can restore them.
    Wipe,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (0..KEYS).prop_map(Step::Write),
        2 => (0..KEYS, any::<bool>()).prop_map(|(key, lucky)| Step::Unanswered(key, lucky)),
        1 => (0..KEYS).prop_map(Step::Stale),
        1 => Just(Step::Snapshot),
        2 => Just(Step::Crash),
        1 => Just(Step::Restart),
        1 => Just(Step::Damage),
        1 => Just(Step::Wipe),
    ];
    prop::collection::vec(step, 1..40)
}

/// Allowed values per key: the last acknowledged one, then later unacknowledged ones.
type Model = BTreeMap<u8, Vec<Option<u64>>>;

struct Simulation {
    node: Node,
    group: Group,
    model: Model,
    values: u64,
    terms: Vec<u64>,
}

impl Simulation {
    async fn begin() -> Self {
        let node = Node::new();
        let group = node.start().await;
        let model = (0..KEYS).map(|key| (key, vec![None])).collect();
        Self {
            node,
            group,
            model,
            values: 0,
            terms: Vec::new(),
        }
    }

    fn term(&self) -> u64 {
        self.group.term().expect("owned").0
    }

    fn batch(&mut self, term: u64, key: u8) -> (u64, Bytes) {
        self.values += 1;
        let write = Write::put(Table::Device, vec![key], self.values.to_be_bytes().to_vec());
        let batch = Batch::encode(term, [[write].as_slice()].into_iter()).expect("encodes");
        (self.values, batch.into())
    }

    async fn step(&mut self, step: Step) {
        match step {
            Step::Write(key) => {
                let (value, batch) = self.batch(self.term(), key);
                self.group.commit(batch).await.expect("committed");
                self.model.insert(key, vec![Some(value)]);
            },
            Step::Unanswered(key, reaches_disk) => {
                let (value, batch) = self.batch(self.term(), key);
                self.node.log.hold();
                let result = timeout(Duration::from_millis(1), self.group.commit(batch)).await;
                assert!(result.is_err(), "no answer while the disk does not");
                self.model.entry(key).or_default().push(Some(value));
                if reaches_disk {
                    self.node.log.release();
                }
                self.restart_and_verify(self.node.crashed()).await;
            },
            Step::Stale(key) => {
                let (_, batch) = self.batch(self.term() - 1, key);
                assert_eq!(self.group.commit(batch).await, Err(ProposeError::NotOwner));
            },
            Step::Snapshot => self.group.snapshot(false).await.expect("snapshot"),
            Step::Crash => self.restart_and_verify(self.node.crashed()).await,
            Step::Restart => {
                self.group.shutdown().await;
                self.restart_and_verify(self.node.same()).await;
            },
            Step::Damage => {
                self.group.shutdown().await;
                self.node.state.quarantine(SHARD, "a bit fell over");
                self.restart_and_verify(self.node.same()).await;
            },
            Step::Wipe => {
                // Only while the log is whole: else this is F15, and refused.
                if self.node.log.range(GROUP).start == 0
                    && self.group.progress().snapshot_index.is_none()
                {
                    let empty = Node {
                        state: MemoryState::new(),
                        ..self.node.crashed()
                    };
                    self.restart_and_verify(empty).await;
                }
            },
        }
    }

    async fn restart_and_verify(&mut self, node: Node) {
        self.terms.push(self.term_or_last());
        self.node = node;
        self.group = self.node.start().await;
        for (key, allowed) in &mut self.model {
            let row = self
                .node
                .state
                .get(SHARD, Table::Device, &[*key])
                .expect("readable");
            let found = row.map(|bytes| u64::from_be_bytes(bytes.try_into().expect("a number")));
            assert!(
                allowed.contains(&found),
                "key {key} holds {found:?}, allowed {allowed:?}"
            );
            // An observed value is final.
            *allowed = vec![found];
        }
        assert!(
            self.terms.iter().all(|term| *term < self.term()),
            "a term never repeats"
        );
    }

    /// The current term, or the previous one if the group has stopped.
    fn term_or_last(&self) -> u64 {
        self.group
            .term()
            .map_or_else(|| self.terms.last().copied().unwrap_or(0), |term| term.0)
    }
}

impl Node {
    /// The same disk, under another process.
    fn same(&self) -> Self {
        Self {
            log: self.log.clone(),
            state: self.state.clone(),
            fatal: Arc::default(),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn acknowledged_writes_survive_every_restart(steps in steps()) {
        let runtime = Builder::new_current_thread().enable_all().build().expect("runtime");
        runtime.block_on(async {
            let mut simulation = Simulation::begin().await;
            for step in steps {
                simulation.step(step).await;
            }
            simulation.restart_and_verify(simulation.node.crashed()).await;
        });
    }
}
