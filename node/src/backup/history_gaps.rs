//! Records the history that a restore cannot bring back, so that queries report it in `lost_nodes`.

use std::sync::Arc;

use anyhow::Result;
use serde_json::json;
use umbel_actors::KvStore;
use umbel_core::{
    ids::{NodeId, ShardId},
    time::Timestamp,
};
use umbel_services::{
    backup::format::{HistoryOrigin, Omission},
    history::{LocalData, RestoreGap},
};
use umbel_storage::Ledger;

use super::{archive::Archive, command::commit};

/// Adds to the gaps of earlier restores, and returns a line for the summary. `archive` has been read
/// to its end.
pub(super) async fn record(
    ledger: &Arc<dyn Ledger>,
    archive: &Archive,
    history: &umbel_history::Config,
    reads_clickhouse: bool,
    now: Timestamp,
) -> Result<String> {
    let shard = ShardId::for_key(RestoreGap::KEY, ledger.shards());
    let backed_up_at = Timestamp::from_millis(archive.manifest.created_at);
    let mut gaps = Vec::new();
    for gap in find_restore_gaps(archive, shard, now) {
        let stored = KvStore::get_offline(ledger.as_ref(), &LocalData::key(gap.node))?;
        let is_applicable = reads_clickhouse && !archive.omitted_shards.contains(&shard.0);
        let local_data = LocalData::parse(stored.as_deref()).filter(|_| is_applicable);
        gaps.extend(outside_clickhouse(gap, local_data, backed_up_at));
    }

    let retention = history
        .keep_hourly
        .max(history.keep_raw)
        .max(history.keep_events);
    let writes = KvStore::update_offline(ledger.as_ref(), RestoreGap::KEY, |stored_gaps| {
        gaps.extend(RestoreGap::parse_list(stored_gaps.as_deref()));
        gaps.retain(|gap| gap.from < gap.to && now.since(gap.to) < retention);
        json!(gaps).to_string()
    })?;
    commit(ledger, shard, writes.into()).await?;

    if gaps.is_empty() {
        return Ok("\nThe history since the backup is missing. Queries do not report this for a backup of release 0.3.".to_owned());
    }
    let start = gaps.iter().map(|gap| gap.from).min();
    let range = match start.filter(|start| start.millis() > 0) {
        Some(start) => format!("between {} and now", start.rfc3339()),
        None => "before now".to_owned(),
    };
    Ok(format!(
        "\nThe history {range} can be incomplete. Queries of that time list the former nodes in `lost_nodes`. \
         Samples with an older timestamp that arrived in that time can be missing too."
    ))
}

/// Removes the time for which ClickHouse has the node's history. After the backup, the node may have
/// spooled reports.
fn outside_clickhouse(
    gap: RestoreGap,
    local_data: Option<LocalData>,
    backed_up_at: Timestamp,
) -> Vec<RestoreGap> {
    match local_data {
        None => vec![gap],
        // No backup contains a spool.
        Some(local_data) if local_data.has_backlog => vec![RestoreGap {
            from: gap.from.min(local_data.embedded_until),
            ..gap
        }],
        Some(local_data) => vec![
            RestoreGap {
                to: gap.to.min(local_data.embedded_until),
                ..gap
            },
            RestoreGap {
                from: backed_up_at,
                ..gap
            },
        ],
    }
}

/// `list_shard` stores the gaps of earlier restores.
fn find_restore_gaps(archive: &Archive, list_shard: ShardId, now: Timestamp) -> Vec<RestoreGap> {
    let manifest = &archive.manifest;
    let mut origins = manifest.histories.clone();
    if origins.is_empty() {
        // A backup of release 0.3 with history names only the archives of lost nodes.
        origins.extend(archive.shard_owners.iter().map(|&node| HistoryOrigin {
            node,
            is_lost: !manifest.history_archives.is_empty(),
            ..HistoryOrigin::default()
        }));
    }

    let gaps = origins.into_iter().map(|origin| {
        let is_complete = manifest.extras.history
            && !origin.is_lost
            && !archive.omitted_shards.contains(&list_shard.0)
            && !archive
                .omitted_files
                .contains(&Omission::Files(origin.node))
            && archive
                .damaged_files
                .iter()
                .all(|(node, _)| *node != origin.node);
        RestoreGap {
            node: NodeId(origin.node),
            from: Timestamp::from_millis(if is_complete { manifest.created_at } else { 0 }),
            to: origin.removed_at.map_or(now, Timestamp::from_millis),
        }
    });
    // Exports from a complete backup of an earlier release keep their result.
    gaps.filter(|gap| !manifest.histories.is_empty() || gap.from.millis() == 0)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use umbel_services::backup::format::Frame;

    use super::*;

    #[test]
    fn history_in_clickhouse_is_no_gap() {
        let at = Timestamp::from_millis;
        let gap = |from, to| RestoreGap {
            node: NodeId(1),
            from: at(from),
            to: at(to),
        };
        let local = |has_backlog| LocalData {
            admitted_at: at(1),
            embedded_until: at(20),
            has_backlog,
        };

        assert_eq!(
            outside_clickhouse(gap(0, 90), Some(local(false)), at(50)),
            [gap(0, 20), gap(50, 90)]
        );
        assert_eq!(
            outside_clickhouse(gap(50, 90), Some(local(true)), at(50)),
            [gap(20, 90)]
        );
    }

    #[test]
    fn a_gap_starts_at_the_backup_only_if_the_backup_has_the_whole_history() {
        let manifest = json!({
            "shards": 1, "created_at": 50, "release": "0.4.0",
            "extras": {"history": true, "media": false},
            "histories": [
                {"node": 1, "is_lost": false},
                {"node": 2, "is_lost": true, "removed_at": 20},
                {"node": 3, "is_lost": false},
                {"node": 4, "is_lost": false},
            ],
        });
        let frame = Frame::Manifest(serde_json::from_str(&manifest.to_string()).unwrap());
        let file = Cursor::new([b"UMBB\x05".to_vec(), frame.encode()].concat());
        let mut archive: Archive = Archive::new(Box::new(file) as _, None).unwrap();
        archive.omitted_files.push(Omission::Files(3));
        archive.damaged_files.push((4, String::new()));

        let gaps = find_restore_gaps(&archive, ShardId(0), Timestamp::from_millis(90));
        let ranges: Vec<_> = gaps
            .iter()
            .map(|gap| gap.from.millis()..gap.to.millis())
            .collect();
        assert_eq!(ranges, [50..90, 0..20, 0..90, 0..90]);
    }
}
