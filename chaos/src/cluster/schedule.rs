//! The fault schedule. It is derived from the seed in advance and printed, so a run can be
//! reproduced.

use std::{fmt, time::Duration};

use clap::ValueEnum;
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

use crate::seeds::{RngPurpose, seeded_rng};

/// Kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// Kill a shard owner (SIGKILL).
    KillOwner,
    /// Kill a follower of a shard (SIGKILL).
    KillFollower,
    /// Kill all nodes but one (SIGKILL), so that quorum is lost.
    KillMajority,
    /// Pause a shard owner temporarily (SIGSTOP).
    PauseOwner,
    /// Stop a node (SIGTERM) and restart it.
    Restart,
    /// Partition a shard owner from all other nodes.
    Isolate,
    /// Drop the traffic in one direction between a shard owner and one other node.
    OneWay,
    /// Cut the power of all nodes at once. Unsynced data is lost.
    PowerCut,
    /// Degrade all links with up to 5% packet loss, up to 100 ms delay and duplicates. No failover may occur.
    MildNetwork,
    /// Up to 30% packet loss, up to 500 ms delay, reordering and duplicates, or 1 Mbit/s. The cluster may be slow but must stay
    /// correct.
    BadNetwork,
    /// Limit a shard owner to 10% of one CPU.
    Starve,
    /// Make the wall clock of one node or all nodes jump by an hour, by ten years, or back and forth.
    Clock,
    /// Crash a node at a named point in its code.
    CrashPoint,
    /// Delay each disk sync of a shard owner by 0.1 to several seconds.
    SlowDisk,
    /// Fill the disk of a shard owner completely, then free the space.
    FullDisk,
    /// Fill the disks of all nodes at once, then free the space.
    FullDisks,
    /// Fill the disks of all nodes except a shard owner, so that no follower can store its entries. Then free the space.
    FullFollowers,
    /// Stop (SIGTERM) and restart all nodes, one at a time.
    RollingRestart,
    /// Add a node, then drain and remove a shard owner and delete its data.
    ReplaceNode,
    /// Kill a shard owner and delete its data. Then remove it by force and add a node.
    LoseNode,
    /// Kill each node in turn and restart it with an empty disk. Wait only for the readiness probes of the Helm chart.
    ReplaceVolumes,
    /// Restart the node with the index `draw` with the new binary. `--upgrade-from` schedules it.
    #[value(skip)]
    Upgrade,
}

impl Kind {
    /// Returns whether the fault needs network namespaces.
    pub(super) const fn needs_network(self) -> bool {
        matches!(
            self,
            Self::Isolate | Self::OneWay | Self::MildNetwork | Self::BadNetwork
        )
    }

    /// Returns whether the fault needs loop-mounted disks.
    pub(super) const fn needs_disks(self) -> bool {
        matches!(
            self,
            Self::PowerCut | Self::FullDisk | Self::FullDisks | Self::FullFollowers
        )
    }

    /// Returns whether the fault prevents all acknowledgments.
    pub(super) const fn blocks_all_writes(self) -> bool {
        matches!(self, Self::PowerCut | Self::FullDisks | Self::FullFollowers)
    }

    /// Returns whether shard owners and terms must stay unchanged.
    pub(super) const fn must_keep_owners(self) -> bool {
        matches!(self, Self::MildNetwork | Self::Clock)
    }

    /// Returns whether an active device must stay online.
    pub(super) const fn must_keep_devices_online(self) -> bool {
        self.must_keep_owners() || matches!(self, Self::Starve)
    }
}

/// One fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    /// Fault-free load before this fault.
    pub(super) delay: Duration,
    pub(super) kind: Kind,
    /// The shard whose owner is targeted.
    pub(super) shard: u16,
    /// Random number that selects a follower, a direction, or the node to restart or spare.
    pub(super) selector: usize,
    pub(super) duration: Duration,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            delay,
            kind,
            shard,
            selector,
            duration,
        } = self;

        write!(
            f,
            "after {} ms: {kind:?} of shard {shard}, draw {selector}, for {} ms",
            delay.as_millis(),
            duration.as_millis()
        )
    }
}

/// Generates all faults of a run.
pub(super) fn random_steps(
    seed: u64,
    cycles: u32,
    kinds: &[Kind],
    shard_count: u16,
    duration_max: Duration,
) -> Vec<Step> {
    let mut rng = seeded_rng(seed, RngPurpose::Faults);
    (0..cycles)
        .map(|_| random_step(&mut rng, kinds, shard_count, duration_max))
        .collect()
}

/// Returns the steps of a rolling upgrade. Each mix of releases runs for `interval`.
pub(super) fn upgrade_steps(node_count: usize, interval: Duration) -> impl Iterator<Item = Step> {
    (0..node_count).map(move |selector| Step {
        delay: interval,
        kind: Kind::Upgrade,
        shard: 0,
        selector,
        duration: Duration::ZERO,
    })
}

fn random_step(rng: &mut StdRng, kinds: &[Kind], shard_count: u16, duration_max: Duration) -> Step {
    let kind = kinds.choose(rng).copied().unwrap_or(Kind::KillOwner);
    // From less than an election timeout to several.
    let duration_max = u64::try_from(duration_max.as_millis()).unwrap_or(u64::MAX);
    let duration_millis = rng.random_range(300..duration_max.max(301));
    Step {
        delay: Duration::from_millis(rng.random_range(200..1200)),
        kind,
        shard: rng.random_range(0..shard_count),
        selector: rng.random_range(0..1000),
        duration: Duration::from_millis(duration_millis),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_determines_the_schedule() {
        let kinds = [Kind::KillOwner, Kind::PauseOwner, Kind::OneWay];
        let text = |seed| -> Vec<String> {
            let steps = random_steps(seed, 50, &kinds, 8, Duration::from_secs(4));
            steps.iter().map(ToString::to_string).collect()
        };
        assert_eq!(text(7), text(7));
        assert_ne!(text(7), text(8));
    }
}
