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
    pub end: SyncSide,
    pub now: Timestamp,
    /// Whether the peer may set a field to this value, or remove it if the value is `None`.
    pub admits: &'a dyn Fn(&str, Option<&str>) -> bool,
    /// Whether the combined fields are valid and within the limits.
    pub fits: &'a dyn Fn(&Content) -> bool,
}

/// The result of merging the peer's replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReconcileResult {
    /// The new local replica. Must be sent to the peer unless it equals the received one.
    pub replica: Replica,
    /// Conflicts that discarded a write.
    pub clashes: Vec<FieldConflict>,
}

/// Merges the peer's replica of an item into the local one.
pub fn reconcile(
    mine: &Replica,
    theirs: &Replica,
    terms: &MergeConstraints<'_>,
) -> ReconcileResult {
    let mut merged = if mine.exists && theirs.exists {
        merge_fields(mine, theirs)
    } else {
        merge_whole(mine, theirs)
    };
    if let Some(mut content) = merged.replica.content() {
        let before = mine.content().unwrap_or_default();
        merged.resolve_shape_conflicts(&mut content);
        let refused = changed_fields(&before, &content).into_iter();
        let refused = refused.map(|(path, text)| (path, Some(text)));
        let removed = before.keys().filter(|path| !content.contains_key(*path));
        let refused: Vec<_> = refused
            .chain(removed.map(|path| (path.clone(), None)))
            .filter(|(path, text)| !(terms.admits)(path, text.as_deref()))
            .map(|(path, _)| path)
            .collect();
        merged.revert(
            &mut content,
            &before,
            refused,
            (terms, ConflictReason::Refused),
        );
        let excess = excess_fields(&before, &content, terms.fits).into_iter();
        let excess = excess.map(|(path, _)| path);
        merged.revert(
            &mut content,
            &before,
            excess,
            (terms, ConflictReason::TooLarge),
        );
        let content = Some(&content).filter(|content| (terms.fits)(content));
        merged.replica.observe(content, terms.end, terms.now);
    }
    merged
}

/// Handles, in the cloud, a site's write to a device that has moved to another site. The item stays
/// deleted for the old site.
pub fn reconcile_moved(mine: &Replica, theirs: &Replica, now: Timestamp) -> ReconcileResult {
    let mut replica = merge_whole(mine, theirs).replica;
    if replica.exists {
        replica.delete(SyncSide::Cloud, now);
    }
    let is_lost = theirs.exists && !mine.seen.dominates(theirs.seen);
    let clashes = whole_item_conflict(&replica, theirs, ConflictReason::Moved).filter(|_| is_lost);
    let clashes = clashes.into_iter().collect();
    ReconcileResult { replica, clashes }
}

/// Merges replicas of which one is deleted. The later of the deletion and the other's last write
/// wins for the whole item.
fn merge_whole(mine: &Replica, theirs: &Replica) -> ReconcileResult {
    let (winner, loser) = if (theirs.head, theirs.exists) > (mine.head, mine.exists) {
        (theirs, mine)
    } else {
        (mine, theirs)
    };
    let is_known = if loser.exists {
        winner.seen.dominates(loser.seen)
    } else {
        !winner.exists || winner.has_seen(loser)
    };
    let clashes = whole_item_conflict(winner, loser, ConflictReason::Later).filter(|_| !is_known);
    ReconcileResult {
        replica: Replica {
            seen: mine.seen.join(theirs.seen),
            ..winner.clone()
        },
        clashes: clashes.into_iter().collect(),
    }
}

fn whole_item_conflict(
    winner: &Replica,
    loser: &Replica,
    why: ConflictReason,
) -> Option<FieldConflict> {
    Some(FieldConflict {
        member: String::new(),
        why,
        kept: winner.to_write()?,
        lost: loser.to_write()?,
    })
}

fn merge_fields(mine: &Replica, theirs: &Replica) -> ReconcileResult {
    let paths: BTreeSet<_> = mine.members.keys().chain(theirs.members.keys()).collect();
    let (mut members, mut clashes) = (BTreeMap::new(), Vec::new());
    for path in paths {
        let kept = match (mine.members.get(path), theirs.members.get(path)) {
            (Some(one), Some(other)) => {
                let (kept, of, lost) = if (other.stamp, &other.value) > (one.stamp, &one.value) {
                    (other, theirs, one)
                } else {
                    (one, mine, other)
                };
                if kept.value != lost.value && !of.seen.contains(lost.stamp) {
                    clashes.push(field_conflict(
                        path,
                        ConflictReason::Later,
                        kept.to_write(),
                        lost,
                    ));
                }
                Some(kept)
            },
            (Some(one), None) => Some(one).filter(|one| !theirs.has_removed(one.stamp)),
            (None, other) => other.filter(|other| !mine.has_removed(other.stamp)),
        };
        members.extend(kept.map(|kept| (path.clone(), kept.clone())));
    }
    let mut replica = Replica {
        seen: mine.seen.join(theirs.seen),
        head: mine.head.max(theirs.head),
        exists: true,
        horizon: mine.horizon.max(theirs.horizon),
        members,
    };
    replica.prune();
    ReconcileResult { replica, clashes }
}

fn field_conflict(
    path: &str,
    why: ConflictReason,
    kept: ConflictingWrite,
    lost: &StampedValue,
) -> FieldConflict {
    FieldConflict {
        member: path.to_owned(),
        why,
        kept,
        lost: lost.to_write(),
    }
}

/// Returns the changed fields, oldest first.
fn changed_fields(before: &Content, content: &Content) -> Vec<(String, String)> {
    let all = content.iter();
    let mut news: Vec<_> = all
        .filter(|(path, field)| before.get(*path).is_none_or(|was| was.text != field.text))
        .collect();
    news.sort_by_key(|(_, field)| field.at);
    let owned = news.into_iter();
    owned
        .map(|(path, field)| (path.clone(), field.text.clone()))
        .collect()
}

/// Returns the oldest changed fields that must be reverted for the rest to fit.
fn excess_fields(
    before: &Content,
    content: &Content,
    fits: &dyn Fn(&Content) -> bool,
) -> Vec<(String, String)> {
    if fits(content) {
        return Vec::new();
    }
    let mut news = changed_fields(before, content);
    let (mut too_few, mut enough) = (0, news.len());
    while too_few + 1 < enough {
        let tried = too_few.midpoint(enough);
        let mut rest = content.clone();
        for (path, _) in news.iter().take(tried) {
            restore_field(&mut rest, before, path);
        }
        if fits(&rest) {
            enough = tried;
        } else {
            too_few = tried;
        }
    }
    news.truncate(enough);
    news
}

fn restore_field(content: &mut Content, before: &Content, path: &str) {
    match before.get(path) {
        Some(was) => content.insert(path.to_owned(), was.clone()),
        None => content.remove(path),
    };
}

impl ReconcileResult {
    /// Resolves paths where one side wrote a leaf value and the other an object. The later write
    /// wins.
    fn resolve_shape_conflicts(&mut self, content: &mut Content) {
        let members = &self.replica.members;
        for (path, parent) in members {
            let prefix = format!("{path}/");
            let below = members.range(prefix.clone()..);
            let below = below.take_while(|(other, _)| other.starts_with(&prefix));
            let below: Vec<_> = below
                .filter(|(other, _)| content.contains_key(*other))
                .collect();
            let latest = below.iter().max_by_key(|(_, child)| child.stamp);
            let Some((_, latest)) = latest.filter(|_| content.contains_key(path)) else {
                continue;
            };
            if parent.value.as_deref() == Some("{}") {
                content.remove(path);
            } else if latest.stamp > parent.stamp {
                content.remove(path);
                let lost = field_conflict(path, ConflictReason::Shape, latest.to_write(), parent);
                self.clashes.push(lost);
            } else {
                for (path, child) in below {
                    content.remove(path);
                    let lost =
                        field_conflict(path, ConflictReason::Shape, parent.to_write(), child);
                    self.clashes.push(lost);
                }
            }
        }
    }

    /// Restores fields to their previous local values.
    fn revert(
        &mut self,
        content: &mut Content,
        before: &Content,
        members: impl IntoIterator<Item = String>,
        (terms, why): (&MergeConstraints<'_>, ConflictReason),
    ) {
        for path in members {
            restore_field(content, before, &path);
            let kept = ConflictingWrite {
                end: terms.end,
                at: terms.now,
                value: before.get(&path).map(|was| was.text.clone()),
            };
            // The local value is restored, so it no longer counts as lost.
            self.clashes.retain(|clash| clash.member != path);
            // A removal older than the horizon has no tombstone.
            let removal = StampedValue {
                value: None,
                stamp: Stamp {
                    at: self.replica.horizon,
                    end: terms.end.other(),
                    counter: 0,
                },
            };
            let lost = self.replica.members.get(&path).unwrap_or(&removal);
            self.clashes.push(field_conflict(&path, why, kept, lost));
        }
    }
}

impl StampedValue {
    fn to_write(&self) -> ConflictingWrite {
        ConflictingWrite {
            end: self.stamp.end,
            at: self.stamp.at,
            value: self.value.clone(),
        }
    }
}

impl Replica {
    /// Whether a missing field was removed, as opposed to never received.
    fn has_removed(&self, stamp: Stamp) -> bool {
        self.seen.contains(stamp) && stamp.at <= self.horizon
    }

    /// The whole item as one write, whose value is an object keyed by JSON pointer. `None` if the
    /// item never existed.
    pub fn to_write(&self) -> Option<ConflictingWrite> {
        let value = self.content().map(|content| {
            let mut text = String::from("{");
            for (number, (path, field)) in content.iter().enumerate() {
                text.push_str(if number == 0 { "" } else { "," });
                write_string(&mut text, path);
                text.push(':');
                text.push_str(&field.text);
            }
            text + "}"
        });
        let Stamp { at, end, .. } = self.head?;
        Some(ConflictingWrite { end, at, value })
    }
}
