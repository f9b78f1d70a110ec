//! Merges two replicas of an item.
//!
//! The merge is identical on both sides. If the result exceeds one side's limits or is not a valid
//! document, that side repairs it with a local write, which syncs like any other.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ConflictReason, ConflictingWrite, Content, FieldConflict, Replica, SyncSide,
    replica::{Stamp, StampedValue},
};
use crate::{json::write_string, time::Timestamp};

/// The local side's constraints on a merge result.
pub struct MergeConstraints<'a> {
    /// The local side.
    pub side: SyncSide,
    pub now: Timestamp,
    /// Whether the peer may set a field to this value, or remove it if the value is `None`.
    pub may_write: &'a dyn Fn(&str, Option<&str>) -> bool,
    /// Whether the combined fields are valid and within the limits.
    pub is_valid: &'a dyn Fn(&Content) -> bool,
}

/// The result of merging the peer's replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReconcileResult {
    /// The new local replica. Must be sent to the peer unless it equals the received one.
    pub replica: Replica,
    /// Conflicts that discarded a write.
    pub conflicts: Vec<FieldConflict>,
}

/// Merges the peer's replica of an item into the local one.
pub fn reconcile(
    local: &Replica,
    remote: &Replica,
    constraints: &MergeConstraints<'_>,
) -> ReconcileResult {
    let mut merged = if local.exists && remote.exists {
        merge_fields(local, remote)
    } else {
        merge_whole_item(local, remote)
    };

    if let Some(mut content) = merged.replica.content() {
        let before = local.content().unwrap_or_default();
        merged.resolve_shape_conflicts(&mut content);

        let rejected_paths = changed_fields(&before, &content).into_iter();
        let rejected_paths = rejected_paths.map(|(path, text)| (path, Some(text)));
        let removed_paths = before.keys().filter(|path| !content.contains_key(*path));
        let rejected_paths: Vec<_> = rejected_paths
            .chain(removed_paths.map(|path| (path.clone(), None)))
            .filter(|(path, text)| !(constraints.may_write)(path, text.as_deref()))
            .map(|(path, _)| path)
            .collect();
        merged.revert(
            &mut content,
            &before,
            rejected_paths,
            constraints,
            ConflictReason::Refused,
        );

        let excess_paths = excess_fields(&before, &content, constraints.is_valid).into_iter();
        let excess_paths = excess_paths.map(|(path, _)| path);
        merged.revert(
            &mut content,
            &before,
            excess_paths,
            constraints,
            ConflictReason::TooLarge,
        );

        let content = Some(&content).filter(|content| (constraints.is_valid)(content));
        merged
            .replica
            .observe(content, constraints.side, constraints.now);
    }

    merged
}

/// Handles, in the cloud, a site's write to a device that has moved to another site. The item stays
/// deleted for the old site.
pub fn reconcile_moved(local: &Replica, remote: &Replica, now: Timestamp) -> ReconcileResult {
    let mut replica = merge_whole_item(local, remote).replica;
    if replica.exists {
        replica.delete(SyncSide::Cloud, now);
    }
    let is_lost = remote.exists && !local.version_vector.dominates(remote.version_vector);
    let conflicts =
        whole_item_conflict(&replica, remote, ConflictReason::Moved).filter(|_| is_lost);
    let conflicts = conflicts.into_iter().collect();
    ReconcileResult { replica, conflicts }
}

/// Merges replicas of which one is deleted. The later of the deletion and the other's last write
/// wins for the whole item.
fn merge_whole_item(local: &Replica, remote: &Replica) -> ReconcileResult {
    let (winner, loser) = if (remote.last_write, remote.exists) > (local.last_write, local.exists) {
        (remote, local)
    } else {
        (local, remote)
    };

    let has_seen_loser = if loser.exists {
        winner.version_vector.dominates(loser.version_vector)
    } else {
        !winner.exists || winner.has_seen(loser)
    };
    let conflicts =
        whole_item_conflict(winner, loser, ConflictReason::Later).filter(|_| !has_seen_loser);

    ReconcileResult {
        replica: Replica {
            version_vector: local.version_vector.join(remote.version_vector),
            ..winner.clone()
        },
        conflicts: conflicts.into_iter().collect(),
    }
}

fn whole_item_conflict(
    winner: &Replica,
    loser: &Replica,
    reason: ConflictReason,
) -> Option<FieldConflict> {
    Some(FieldConflict {
        pointer: String::new(),
        reason,
        winner: winner.to_write()?,
        loser: loser.to_write()?,
    })
}

fn merge_fields(local: &Replica, remote: &Replica) -> ReconcileResult {
    let paths: BTreeSet<_> = local.fields.keys().chain(remote.fields.keys()).collect();
    let mut fields = BTreeMap::new();
    let mut conflicts = Vec::new();

    for path in paths {
        let winner = match (local.fields.get(path), remote.fields.get(path)) {
            (Some(local_value), Some(remote_value)) => {
                let (winner, winner_replica, loser) = if (remote_value.stamp, &remote_value.value)
                    > (local_value.stamp, &local_value.value)
                {
                    (remote_value, remote, local_value)
                } else {
                    (local_value, local, remote_value)
                };
                if winner.value != loser.value
                    && !winner_replica.version_vector.contains(loser.stamp)
                {
                    conflicts.push(field_conflict(
                        path,
                        ConflictReason::Later,
                        winner.to_write(),
                        loser,
                    ));
                }
                Some(winner)
            },
            (Some(local_value), None) => {
                Some(local_value).filter(|local_value| !remote.has_removed(local_value.stamp))
            },
            (None, remote_value) => {
                remote_value.filter(|remote_value| !local.has_removed(remote_value.stamp))
            },
        };
        fields.extend(winner.map(|winner| (path.clone(), winner.clone())));
    }

    let mut replica = Replica {
        version_vector: local.version_vector.join(remote.version_vector),
        last_write: local.last_write.max(remote.last_write),
        exists: true,
        tombstone_horizon: local.tombstone_horizon.max(remote.tombstone_horizon),
        fields,
    };
    replica.prune();
    ReconcileResult { replica, conflicts }
}

fn field_conflict(
    path: &str,
    reason: ConflictReason,
    winner: ConflictingWrite,
    loser: &StampedValue,
) -> FieldConflict {
    FieldConflict {
        pointer: path.to_owned(),
        reason,
        winner,
        loser: loser.to_write(),
    }
}

/// Returns the changed fields, oldest first.
fn changed_fields(before: &Content, content: &Content) -> Vec<(String, String)> {
    let fields = content.iter();
    let mut changes: Vec<_> = fields
        .filter(|(path, field)| before.get(*path).is_none_or(|old| old.text != field.text))
        .collect();
    changes.sort_by_key(|(_, field)| field.at);
    let sorted = changes.into_iter();
    sorted
        .map(|(path, field)| (path.clone(), field.text.clone()))
        .collect()
}

/// Returns the oldest changed fields that must be reverted for the rest to fit.
fn excess_fields(
    before: &Content,
    content: &Content,
    is_valid: &dyn Fn(&Content) -> bool,
) -> Vec<(String, String)> {
    if is_valid(content) {
        return Vec::new();
    }

    let mut changes = changed_fields(before, content);
    let mut lower_bound = 0;
    let mut upper_bound = changes.len();
    while lower_bound + 1 < upper_bound {
        let middle = lower_bound.midpoint(upper_bound);
        let mut candidate = content.clone();
        for (path, _) in changes.iter().take(middle) {
            restore_field(&mut candidate, before, path);
        }
        if is_valid(&candidate) {
            upper_bound = middle;
        } else {
            lower_bound = middle;
        }
    }

    changes.truncate(upper_bound);
    changes
}

fn restore_field(content: &mut Content, before: &Content, path: &str) {
    match before.get(path) {
        Some(old) => content.insert(path.to_owned(), old.clone()),
        None => content.remove(path),
    };
}

impl ReconcileResult {
    /// Resolves paths where one side wrote a leaf value and the other an object. The later write
    /// wins.
    fn resolve_shape_conflicts(&mut self, content: &mut Content) {
        let fields = &self.replica.fields;
        for (path, parent) in fields {
            let prefix = format!("{path}/");
            let children = fields.range(prefix.clone()..);
            let children = children.take_while(|(other, _)| other.starts_with(&prefix));
            let children: Vec<_> = children
                .filter(|(other, _)| content.contains_key(*other))
                .collect();
            let newest_child = children.iter().max_by_key(|(_, child)| child.stamp);
            let Some((_, newest_child)) = newest_child.filter(|_| content.contains_key(path))
            else {
                continue;
            };

            if parent.value.as_deref() == Some("{}") {
                content.remove(path);
            } else if newest_child.stamp > parent.stamp {
                content.remove(path);
                let conflict =
                    field_conflict(path, ConflictReason::Shape, newest_child.to_write(), parent);
                self.conflicts.push(conflict);
            } else {
                for (path, child) in children {
                    content.remove(path);
                    let conflict =
                        field_conflict(path, ConflictReason::Shape, parent.to_write(), child);
                    self.conflicts.push(conflict);
                }
            }
        }
    }

    /// Restores fields to their previous local values.
    fn revert(
        &mut self,
        content: &mut Content,
        before: &Content,
        paths: impl IntoIterator<Item = String>,
        constraints: &MergeConstraints<'_>,
        reason: ConflictReason,
    ) {
        for path in paths {
            restore_field(content, before, &path);
            let winner = ConflictingWrite {
                side: constraints.side,
                at: constraints.now,
                value: before.get(&path).map(|old| old.text.clone()),
            };

            // The local value is restored, so it no longer counts as lost.
            self.conflicts.retain(|conflict| conflict.pointer != path);

            // A removal older than the horizon has no tombstone.
            let removal = StampedValue {
                value: None,
                stamp: Stamp {
                    at: self.replica.tombstone_horizon,
                    side: constraints.side.other(),
                    counter: 0,
                },
            };
            let loser = self.replica.fields.get(&path).unwrap_or(&removal);
            self.conflicts
                .push(field_conflict(&path, reason, winner, loser));
        }
    }
}

impl StampedValue {
    fn to_write(&self) -> ConflictingWrite {
        ConflictingWrite {
            side: self.stamp.side,
            at: self.stamp.at,
            value: self.value.clone(),
        }
    }
}

impl Replica {
    /// Whether a missing field was removed, as opposed to never received.
    fn has_removed(&self, stamp: Stamp) -> bool {
        self.version_vector.contains(stamp) && stamp.at <= self.tombstone_horizon
    }

    /// The whole item as one write, whose value is an object keyed by JSON pointer. `None` if the
    /// item never existed.
    pub fn to_write(&self) -> Option<ConflictingWrite> {
        let value = self.content().map(|content| {
            let mut text = String::from("{");
            for (index, (path, field)) in content.iter().enumerate() {
                text.push_str(if index == 0 { "" } else { "," });
                write_string(&mut text, path);
                text.push(':');
                text.push_str(&field.text);
            }
            text + "}"
        });

        let Stamp { at, side, .. } = self.last_write?;
        Some(ConflictingWrite { side, at, value })
    }
}
