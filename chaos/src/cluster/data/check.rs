//! Compares acknowledged writes with stored data, by the durability table in `docs/guarantees.md`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use crate::cluster::{downtime::FaultRecord, schedule::Kind};

/// A power cut can lose the last second. Another second allows for the sync that was in progress.
const UNSYNCED_PERIOD: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DataKind {
    Sample,
    Attachment,
    CatalogChange,
    AuditEntry,
    SinkRecord,
}

impl DataKind {
    /// Sink records are last, so that the spools drain during the other checks.
    pub(super) const ALL: [Self; 5] = [
        Self::Sample,
        Self::Attachment,
        Self::CatalogChange,
        Self::AuditEntry,
        Self::SinkRecord,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Sample => "history samples",
            Self::Attachment => "attachments",
            Self::CatalogChange => "catalog changes",
            Self::AuditEntry => "audit entries",
            Self::SinkRecord => "sink records",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Acknowledgment {
    pub(super) at: Duration,
    /// Index of the node that sent it.
    pub(super) node: usize,
}

/// Acknowledged writes, by a key that is unique within their kind.
pub(super) type Writes = BTreeMap<String, Acknowledgment>;

/// The result for one kind of data.
pub(in crate::cluster) struct Finding {
    kind: DataKind,
    acknowledged: usize,
    /// Writes that a fault could have destroyed, because it ended after them.
    writes_at_risk: usize,
    allowed_losses: usize,
    /// One violation for each other missing write.
    pub(in crate::cluster) violations: Vec<String>,
}

impl Finding {
    /// Returns the reason if the check proves nothing.
    pub(in crate::cluster) fn inconclusive_reason(&self) -> Option<String> {
        let name = self.kind.name();
        (self.writes_at_risk <= self.allowed_losses)
            .then(|| format!("no {name} from before the end of the last fault were checked"))
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {} acknowledged, {} lost, {} more lost as the guarantees allow",
            self.kind.name(),
            self.acknowledged,
            self.violations.len(),
            self.allowed_losses
        )
    }
}

/// `is_external` means that the nodes do not store the data, so none of their faults may lose it.
pub(super) fn compare(
    kind: DataKind,
    writes: &Writes,
    stored: &BTreeSet<String>,
    faults: &[FaultRecord],
    is_external: bool,
) -> Finding {
    let missing = writes.iter().filter(|(key, _)| !stored.contains(*key));
    let (allowed_losses, mut lost): (Vec<_>, Vec<_>) =
        missing.partition(|(_, write)| !is_external && may_be_lost(kind, write, faults));
    lost.sort_by_key(|(_, write)| write.at);

    let lost = lost.into_iter().map(|(key, Acknowledgment { at, node })| {
        let name = kind.name();
        let earlier_faults = faults.partition_point(|fault| fault.ended_at < *at);
        format!(
            "{name}: lost {key}, which node {node} acknowledged at {at:.3?}, after {earlier_faults} faults"
        )
    });

    let last_fault_end = faults.last().map(|fault| fault.ended_at);
    Finding {
        kind,
        acknowledged: writes.len(),
        writes_at_risk: writes
            .values()
            .filter(|write| Some(write.at) <= last_fault_end)
            .count(),
        allowed_losses: allowed_losses.len(),
        violations: lost.collect(),
    }
}

fn may_be_lost(kind: DataKind, write: &Acknowledgment, faults: &[FaultRecord]) -> bool {
    if matches!(kind, DataKind::CatalogChange | DataKind::AuditEntry) {
        return false;
    }

    // `None` is any node: a client learns neither the shard owner nor the heir of a removed node.
    let mut storing_node = (kind != DataKind::Sample).then_some(write.node);
    for fault in faults.iter().filter(|fault| write.at <= fault.ended_at) {
        let is_victim = storing_node.is_none_or(|node| fault.victims.contains(&node));
        let is_unsynced =
            kind != DataKind::Attachment && fault.started_at <= write.at + UNSYNCED_PERIOD;
        match fault.kind {
            Kind::PowerCut if is_unsynced => return true,
            Kind::LoseNode | Kind::ReplaceVolumes if is_victim => return true,
            Kind::ReplaceNode if is_victim => storing_node = None,
            _ => {},
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(kind: Kind, second: u64, victim: usize) -> FaultRecord {
        FaultRecord {
            description: String::new(),
            kind,
            victims: vec![victim],
            started_at: Duration::from_secs(second),
            ended_at: Duration::from_secs(second + 1),
            heal_time: Duration::ZERO,
            shards: Vec::new(),
            changed_shards: 0,
        }
    }

    /// Node 0 acknowledges `a` and `b` in second 10.
    fn check(kind: DataKind, stored: &[&str], faults: &[FaultRecord]) -> Finding {
        let at = Duration::from_secs(10);
        let writes = ["a", "b"].map(|key| (key.to_owned(), Acknowledgment { at, node: 0 }));
        let stored = stored.iter().map(|key| (*key).to_owned()).collect();
        compare(kind, &writes.into(), &stored, faults, false)
    }

    fn allowed_losses(faults: &[FaultRecord]) -> Vec<DataKind> {
        let is_allowed = |kind: &DataKind| check(*kind, &["a"], faults).violations.is_empty();
        DataKind::ALL.into_iter().filter(is_allowed).collect()
    }

    #[test]
    fn a_missing_write_is_a_violation_and_an_unacknowledged_one_is_not() {
        let kinds = [
            Kind::KillOwner,
            Kind::FullDisk,
            Kind::ReplaceNode,
            Kind::Upgrade,
        ];
        let faults = kinds.map(|kind| fault(kind, 10, 0));
        for kind in DataKind::ALL {
            let complete = check(kind, &["a", "b", "c"], &faults);
            assert!(complete.violations.is_empty() && complete.inconclusive_reason().is_none());
            let lost = check(kind, &["a", "c"], &faults).violations;
            assert!(lost.len() == 1 && lost[0].contains("lost b"), "{lost:?}");
        }
    }

    #[test]
    fn a_check_is_void_unless_a_write_had_to_survive_a_fault() {
        let (kind, kill) = (DataKind::Sample, [fault(Kind::KillOwner, 5, 0)]);
        let idle = compare(kind, &Writes::new(), &BTreeSet::new(), &kill, false);
        assert!(idle.inconclusive_reason().is_some());
        assert!(
            check(kind, &["a", "b"], &kill)
                .inconclusive_reason()
                .is_some()
        );
        assert!(
            check(kind, &[], &[fault(Kind::LoseNode, 20, 0)])
                .inconclusive_reason()
                .is_some()
        );
    }

    #[test]
    fn a_power_cut_may_lose_only_recent_reports() {
        let allowed = |second| allowed_losses(&[fault(Kind::PowerCut, second, 0)]);
        assert_eq!(allowed(11), [DataKind::Sample, DataKind::SinkRecord]);
        assert_eq!(allowed(13), []);
        assert_eq!(allowed(8), []);
    }

    #[test]
    fn a_lost_node_may_lose_only_unreplicated_data_that_it_can_have_stored() {
        let local = [DataKind::Sample, DataKind::Attachment, DataKind::SinkRecord];
        let lose = |second, node| fault(Kind::LoseNode, second, node);
        assert_eq!(allowed_losses(&[lose(20, 0)]), local);
        assert_eq!(allowed_losses(&[lose(20, 1)]), [DataKind::Sample]);
        assert_eq!(allowed_losses(&[lose(5, 0)]), []);
        let inherited = [fault(Kind::ReplaceNode, 15, 0), lose(20, 1)];
        assert_eq!(allowed_losses(&inherited), local);
    }
}
