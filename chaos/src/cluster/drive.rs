//! Injects faults one at a time, each into a healthy cluster.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use futures_util::FutureExt as _;
use tokio::time::sleep;
use umbel_chaos::crash_points::POINTS;
use umbel_testbed::{Network, SlowDisk};

use super::{
    Options,
    api_worker::{PROBE_TIMEOUT, ResponseProbe},
    downtime::FaultRecord,
    network_faults::Impairment,
    nodes::{Nodes, Shard},
    resource_faults,
    schedule::{Kind, Step},
};
use crate::history::History;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Minimum operations between two faults, if they complete in time.
const OPERATIONS_BETWEEN_FAULTS: usize = 100;
/// The same with `--pause-ms`, so that a light load does not prolong the campaign.
const PACED_OPERATIONS_BETWEEN_FAULTS: usize = 20;
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The least that a slow disk adds to a sync.
const SYNC_MIN: Duration = Duration::from_millis(100);
/// Time for a node to detect its slow disk and transfer its shards.
const SLOW_DISK_DETECTION_TIME: Duration = Duration::from_secs(5);

/// Injects faults and waits for recovery.
pub(super) struct FaultInjector {
    pub(super) nodes: Nodes,
    history: Arc<History>,
    heal_timeout: Duration,
    operations_per_fault: usize,
    probe: ResponseProbe,
    /// The faults injected so far.
    pub(super) faults: Vec<FaultRecord>,
    /// Crash points to use in rotation.
    crash_points: Vec<&'static str>,
    /// Attempts and actual crashes per point.
    pub(super) crash_counts: BTreeMap<&'static str, (u32, u32)>,
}

impl FaultInjector {
    pub(super) fn new(nodes: Nodes, history: Arc<History>, options: &Options) -> Self {
        Self {
            nodes,
            history,
            heal_timeout: Duration::from_secs(options.heals_within),
            operations_per_fault: match options.pause_ms {
                0 => OPERATIONS_BETWEEN_FAULTS,
                _ => PACED_OPERATIONS_BETWEEN_FAULTS,
            },
            probe: ResponseProbe::new(options.devices, PROBE_TIMEOUT),
            faults: Vec::new(),
            crash_points: if options.points.is_empty() {
                POINTS.to_vec()
            } else {
                options.points.clone()
            },
            crash_counts: BTreeMap::new(),
        }
    }

    /// Injects one fault, removes it, and waits until the cluster is healthy.
    pub(super) async fn step(&mut self, step: &Step) -> Result<()> {
        sleep(step.delay).await;
        self.nodes.ensure_running()?;
        // A busy machine causes occasional elections.
        self.nodes.wait_healthy(self.heal_timeout).await?;
        self.wait_for_load().await;

        let shards_before = self.wait_for_owners(step.kind.must_keep_owners()).await?;
        let owner = shards_before
            .iter()
            .find(|shard| shard.id == step.shard)
            .and_then(|shard| shard.owner)
            .context("a shard of a whole cluster has no owner")?;
        let followers: Vec<usize> = self.nodes.indices().filter(|n| *n != owner).collect();
        let follower = followers
            .get(step.selector % followers.len().max(1))
            .copied()
            .context("there is one node only")?;

        let started_at = self.history.now();
        let victims = self.victims(step, owner, follower);
        self.inject(step, owner, follower, &victims).await?;
        let ended_at = self.history.now();
        let heal_time = self.nodes.wait_healthy(self.heal_timeout).await?;

        let affected_shards: Vec<&Shard> = shards_before
            .iter()
            .filter(|shard| shard.owner.is_some_and(|owner| victims.contains(&owner)))
            .collect();
        let shards_after = self.nodes.shards().await?;
        let is_unchanged = |shard: &&&Shard| {
            shards_after
                .iter()
                .any(|current| current.has_same_owner_and_term(shard))
        };
        let changed_count =
            affected_shards.len() - affected_shards.iter().filter(is_unchanged).count();

        self.faults.push(FaultRecord {
            description: format!("{step}: owner {owner}, victims {victims:?}"),
            kind: step.kind,
            victims,
            started_at,
            ended_at,
            heal_time,
            shards: affected_shards.iter().map(|shard| shard.id).collect(),
            changed_shards: changed_count,
        });
        Ok(())
    }

    /// Prints the crash counts. Returns whether any crash point fired.
    pub(super) fn report_crash_points(&self) -> bool {
        for (point, (attempts, crashes)) in &self.crash_counts {
            println!("{point}: died there {crashes} times of {attempts}");
        }
        self.crash_counts.values().any(|(_, crashes)| *crashes > 0)
    }

    /// Waits for load, because a fault on an idle cluster proves nothing and a busy machine is
    /// slow.
    async fn wait_for_load(&self) {
        let started_at = Instant::now();
        let initial_count = self.history.operation_count();
        while self.history.operation_count() < initial_count + self.operations_per_fault
            && started_at.elapsed() < LOAD_TIMEOUT
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every shard has an owner, or with `must_be_preferred` its preferred owner.
    async fn wait_for_owners(&self, must_be_preferred: bool) -> Result<Vec<Shard>> {
        let started_at = Instant::now();
        loop {
            let shards = self.nodes.shards().await?;
            let is_ready = |shard: &Shard| {
                shard.has_preferred_owner() || !must_be_preferred && shard.owner.is_some()
            };
            if shards.iter().all(is_ready) {
                return Ok(shards);
            }

            if started_at.elapsed() > self.heal_timeout {
                bail!("a shard has no owner");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn victims(&self, step: &Step, owner: usize, follower: usize) -> Vec<usize> {
        match step.kind {
            Kind::KillOwner
            | Kind::PauseOwner
            | Kind::Isolate
            | Kind::OneWay
            | Kind::Starve
            | Kind::SlowDisk
            | Kind::ReplaceNode
            | Kind::LoseNode
            | Kind::FullDisk => vec![owner],
            Kind::Upgrade => vec![step.selector],
            Kind::KillFollower | Kind::Restart => vec![follower],
            // A clock fault affects either one node or all.
            Kind::Clock if (step.selector / 5).is_multiple_of(2) => vec![owner],
            Kind::PowerCut
            | Kind::FullDisks
            | Kind::RollingRestart
            | Kind::ReplaceVolumes
            | Kind::CrashPoint
            | Kind::MildNetwork
            | Kind::BadNetwork
            | Kind::Clock => self.nodes.indices().collect(),
            Kind::KillMajority => self.nodes.indices().filter(|n| *n != follower).collect(),
            Kind::FullFollowers => self.nodes.indices().filter(|n| *n != owner).collect(),
        }
    }

    async fn inject(
        &mut self,
        step: &Step,
        owner: usize,
        follower: usize,
        victims: &[usize],
    ) -> Result<()> {
        match step.kind {
            Kind::KillOwner | Kind::KillFollower | Kind::KillMajority => {
                for victim in victims {
                    self.nodes.take(*victim)?.kill()?;
                }
                sleep(step.duration).await;
                for victim in victims {
                    self.nodes.start_node(*victim)?;
                }
            },
            Kind::Restart => {
                self.nodes.restart(follower)?;
            },
            Kind::RollingRestart => self.nodes.restart_all(self.heal_timeout).await?,
            Kind::ReplaceVolumes => self.nodes.replace_volumes(self.heal_timeout).await?,
            Kind::Upgrade => self.nodes.upgrade(step.selector)?,
            Kind::ReplaceNode => self.nodes.replace(owner, self.heal_timeout).await?,
            Kind::LoseNode => self.nodes.wipe_and_rejoin(owner, self.heal_timeout).await?,
            Kind::PauseOwner => {
                self.nodes.process(owner)?.pause()?;
                sleep(step.duration).await;
                self.nodes.process(owner)?.resume()?;
            },
            Kind::SlowDisk => {
                // Favor short delays.
                let delay = SYNC_MIN.saturating_mul(1 << (step.selector % 6));
                let _slow = SlowDisk::attach(self.nodes.process(owner)?.id(), delay)?;
                sleep(SLOW_DISK_DETECTION_TIME + step.duration).await;
            },
            Kind::Isolate => {
                for n in self.nodes.indices().filter(|n| *n != owner) {
                    self.block_one_way(owner, n)?;
                    self.block_one_way(n, owner)?;
                }
                self.heal_network_after(step.duration).await?;
            },
            Kind::OneWay => {
                let (receiver, sender) = if step.selector.is_multiple_of(2) {
                    (owner, follower)
                } else {
                    (follower, owner)
                };
                self.block_one_way(receiver, sender)?;
                self.heal_network_after(step.duration).await?;
            },
            _ => {
                self.inject_resource_fault(step, owner, follower, victims)
                    .await?;
            },
        }
        Ok(())
    }

    /// Injects one of the [`resource_faults`].
    async fn inject_resource_fault(
        &mut self,
        step: &Step,
        owner: usize,
        follower: usize,
        victims: &[usize],
    ) -> Result<()> {
        match step.kind {
            Kind::PowerCut => resource_faults::cut_power(&mut self.nodes, step.duration).await?,
            Kind::FullDisk | Kind::FullDisks => {
                let wait = sleep(step.duration).map(Ok);
                resource_faults::fill_disks(&self.nodes, victims, wait).await?;
            },
            Kind::FullFollowers => {
                let probe = self
                    .probe
                    .run(&self.nodes.handles, &self.history, step.duration);
                resource_faults::fill_disks(&self.nodes, victims, probe).await?;
            },
            Kind::MildNetwork => {
                resource_faults::impair_network(&self.nodes, Impairment::mild(step.selector), step)
                    .await?;
            },
            Kind::BadNetwork => {
                resource_faults::impair_network(
                    &self.nodes,
                    Impairment::severe(step.selector),
                    step,
                )
                .await?;
            },
            Kind::Starve => resource_faults::starve(&self.nodes, owner, step.duration).await?,
            Kind::Clock => resource_faults::move_clocks(&self.nodes, victims, step).await?,
            Kind::CrashPoint => {
                let attempts = self
                    .crash_counts
                    .values()
                    .map(|(attempts, _)| *attempts as usize)
                    .sum::<usize>();
                let point = *self
                    .crash_points
                    .get(attempts % self.crash_points.len())
                    .context("no points")?;
                let was_reached =
                    resource_faults::crash_at(&mut self.nodes, point, owner, follower, step)
                        .await?;

                let counts = self.crash_counts.entry(point).or_default();
                counts.0 += 1;
                counts.1 += u32::from(was_reached);
            },
            _ => bail!("nobody knows how to do {:?}", step.kind),
        }
        Ok(())
    }

    async fn heal_network_after(&self, duration: Duration) -> Result<()> {
        sleep(duration).await;
        self.network()?.heal()
    }

    /// Drops packets from `sender` to `receiver`. The reverse direction is unaffected.
    fn block_one_way(&self, receiver: usize, sender: usize) -> Result<()> {
        let nodes = self.network()?.nodes();
        let (receiver, sender) = nodes
            .get(receiver)
            .zip(nodes.get(sender))
            .context("no such node")?;
        receiver.drop_packets_from(sender)
    }

    fn network(&self) -> Result<&Network> {
        let network = self.nodes.network.as_ref();
        network.context("the network cannot be cut")
    }
}
