//! Raises versions in a restored cluster. The old cluster's last acknowledged writes are lost, but
//! devices and applications remember their versions. They would ignore new documents that reuse
//! those versions as stale.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use umbel_cluster::meta::skip_revisions;
use umbel_core::{ids::ShardId, time::Timestamp};
use umbel_storage::{
    Ledger, Table,
    record::{DEFAULT_SHADOW_TOMBSTONE_KEY, decode_shadow},
    versions::{changed_at, raise_floor, raise_shadow, versions_to_skip},
};

use super::command::{RowBatch, commit};

/// Rows read per page.
const PAGE_SIZE: usize = 256;

/// Raises all shadow versions and catalog revisions above any value that a client can have seen,
/// and returns the increment. The ledger is complete up to the time `last_known_at`.
pub(crate) async fn raise_versions(
    ledger: &Arc<dyn Ledger>,
    last_known_at: Timestamp,
    now: Timestamp,
) -> Result<u64> {
    let skipped_versions = versions_to_skip(now.since(last_known_at));
    // A damaged shard has no term. The caller reports such shards.
    for shard in shards(ledger).filter(|id| ledger.term(*id).is_some()) {
        raise_shard_versions(ledger, shard, skipped_versions).await?;
    }
    skip_revisions(ledger.as_ref(), skipped_versions)
        .await
        .context("the catalog")?;
    Ok(skipped_versions)
}

/// Starts the shards that a partial backup lacks at the highest version of the others, which includes
/// the increases of earlier restores.
pub(super) async fn seed_omitted_shards(ledger: &Arc<dyn Ledger>, omitted: &[u16]) -> Result<()> {
    if omitted.is_empty() {
        return Ok(());
    }

    let mut highest_version = 0;
    for shard in shards(ledger) {
        for_each_row(ledger, shard, Table::Shadow, |_, value| {
            highest_version = highest_version.max(decode_shadow(value)?.version);
            Ok(())
        })?;
    }
    for shard in omitted {
        raise_shard_versions(ledger, ShardId(*shard), highest_version).await?;
    }
    Ok(())
}

async fn raise_shard_versions(
    ledger: &Arc<dyn Ledger>,
    shard: ShardId,
    skipped_versions: u64,
) -> Result<()> {
    // Devices may also know shadows that were created later or were in a lost shard.
    let key = DEFAULT_SHADOW_TOMBSTONE_KEY;
    let floor = ledger.get(shard, Table::Shadow, key)?;
    let mut batch = RowBatch::default();
    batch.push(raise_floor(floor.as_deref(), skipped_versions)?);

    let mut after = key.to_vec();
    loop {
        let page = ledger.scan(shard, Table::Shadow, &[], Some(&after), PAGE_SIZE)?;
        let Some((last_key, _)) = page.last() else {
            return commit(ledger, shard, batch.writes).await;
        };
        after.clone_from(last_key);
        for (key, value) in page {
            if let Some(full_batch) = batch.push(raise_shadow(&key, &value, skipped_versions)?) {
                commit(ledger, shard, full_batch).await?;
            }
        }
    }
}

/// Returns the time of the latest change in this ledger.
pub(crate) fn last_change(ledger: &Arc<dyn Ledger>) -> Result<Timestamp> {
    let mut latest = Timestamp::default();
    for shard in shards(ledger).filter(|id| ledger.hosts(*id)) {
        for table in [Table::Shadow, Table::Device] {
            for_each_row(ledger, shard, table, |key, value| {
                latest = latest.max(changed_at(table, key, value)?);
                Ok(())
            })?;
        }
    }
    Ok(latest)
}

pub(super) fn for_each_row(
    ledger: &Arc<dyn Ledger>,
    shard: ShardId,
    table: Table,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    let mut after: Option<Vec<u8>> = None;
    loop {
        let page = ledger.scan(shard, table, &[], after.as_deref(), PAGE_SIZE)?;
        for (key, value) in &page {
            visit(key, value)?;
        }
        match page.into_iter().next_back() {
            Some((key, _)) => after = Some(key),
            None => return Ok(()),
        }
    }
}

fn shards(ledger: &Arc<dyn Ledger>) -> impl Iterator<Item = ShardId> + use<> {
    (0..ledger.shards()).map(ShardId)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use umbel_core::shadow::StoredShadow;
    use umbel_storage::{Write, memory::MemoryLedger, record};

    use super::*;

    #[test]
    fn the_version_gap_grows_with_the_age_of_the_backup() {
        let day = Duration::from_hours(24);
        assert_eq!(versions_to_skip(Duration::ZERO), 1_000_000);
        assert_eq!(versions_to_skip(day), 1_864_000);
        assert!(versions_to_skip(365 * day) > 365 * 86_400 * 9);
        let fits_twice = i32::MAX.unsigned_abs() / 2;
        assert!(versions_to_skip(20_000 * day) < u64::from(fits_twice));
    }

    #[tokio::test]
    async fn an_omitted_shard_keeps_the_increase_of_earlier_restores() {
        let ledger: Arc<dyn Ledger> = Arc::new(MemoryLedger::new(2));
        raise_shard_versions(&ledger, ShardId(0), 7).await.unwrap();
        seed_omitted_shards(&ledger, &[1]).await.unwrap();
        let floor = ledger.get(ShardId(1), Table::Shadow, DEFAULT_SHADOW_TOMBSTONE_KEY);
        assert_eq!(decode_shadow(&floor.unwrap().unwrap()).unwrap().version, 7);
    }

    #[tokio::test]
    async fn versions_are_raised_for_known_and_unknown_shadows() {
        let ledger: Arc<dyn Ledger> = Arc::new(MemoryLedger::new(1));
        let shard = ShardId(0);
        let version = |key: &[u8]| {
            let row = ledger.get(shard, Table::Shadow, key).unwrap().unwrap();
            decode_shadow(&row).unwrap().version
        };
        let rows = (0..600).map(|number: u64| {
            let shadow = StoredShadow {
                version: number,
                ..StoredShadow::default()
            };
            let value = record::encode_shadow(&shadow).unwrap();
            Write::put(Table::Shadow, format!("lamp-{number}\0"), value)
        });
        commit(&ledger, shard, rows.collect()).await.unwrap();
        // A restored cluster may be backed up and restored again.
        for times in 1..=2 {
            raise_shard_versions(&ledger, shard, 1_000).await.unwrap();
            for number in [0, 255, 256, 599] {
                let key = format!("lamp-{number}\0");
                assert_eq!(version(key.as_bytes()), number + times * 1_000);
            }
            assert_eq!(version(DEFAULT_SHADOW_TOMBSTONE_KEY), times * 1_000);
        }
        assert_eq!(last_change(&ledger).unwrap(), Timestamp::default());
    }
}
