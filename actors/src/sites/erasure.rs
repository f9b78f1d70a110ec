//! The steps of a history erasure that concern the rows of site sync.

use std::sync::Arc;

use umbel_core::{
    ids::{ClientId, DeviceId},
    sites::{Conflict, ConflictReason, SyncItem},
    time::Timestamp,
};
use umbel_storage::table::{Table, Write};

use super::{
    bulk,
    rows::{self, StoredReplica},
};
use crate::{
    device::{HistoryRange, Work},
    fleet::LocalFleet,
    metrics::CommandKind,
    model::Refused,
    records::Rows,
    shard::Shard,
};

/// See [`super::rpc::ClearSynced`].
pub(super) async fn clear_synced(
    fleet: &LocalFleet,
    site: &str,
    device: &DeviceId,
    cutoff: Timestamp,
) -> Result<(), Refused> {
    let client = ClientId::from(device.clone());
    let shard = fleet.shard(&client);
    if accepts_shadows(shard.rows(), site, device)? {
        let work = Work::DeleteHistory(HistoryRange::Until(cutoff));
        fleet
            .call_actor(&client, CommandKind::Shadow, work, None)
            .await?;
    }
    delete_conflicts(shard, device, Some(site)).await
}

/// False after a move: the device's newer history then has no changes from this site.
fn accepts_shadows(shard_rows: Rows<'_>, site: &str, device: &DeviceId) -> Result<bool, Refused> {
    let key = rows::replica_prefix(site, Some(device));
    let record: Option<StoredReplica> = rows::get(shard_rows, Table::Replica, &key)?;
    let home_site: Option<String> =
        rows::get(shard_rows, Table::Replica, &rows::home_site_key(device))?;
    Ok(home_site.as_deref() == Some(site) || record.is_some_and(|record| record.replica.exists()))
}

/// Deletes the device's shadow conflicts with all sites, or with the site that gets the erasure order.
/// That site's `name-taken` conflicts are deleted too, because they keep the erasure pending.
pub(crate) async fn delete_conflicts(
    shard: &Arc<Shard>,
    device: &DeviceId,
    site: Option<&str>,
) -> Result<(), Refused> {
    let term = shard.term()?;
    let prefix = site.map_or_default(rows::site_prefix);
    let first_row = shard
        .rows()
        .scan(Table::Conflict, prefix.as_bytes(), None, 1)?;
    if first_row.is_empty() {
        return Ok(());
    }

    let is_for_site = site.is_some();
    let task_shard = Arc::clone(shard);
    let device = device.clone();
    let scan = move || -> Result<Vec<Write>, Refused> {
        let mut writes = Vec::new();
        rows::scan_while(
            task_shard.rows(),
            Table::Conflict,
            &prefix,
            None,
            |key, value| {
                let conflict: Conflict = rows::decode(task_shard.rows(), value)?;
                let is_covered = matches!(conflict.item, SyncItem::Shadow(..))
                    || (is_for_site && conflict.details.reason == ConflictReason::NameTaken);
                if is_covered && conflict.item.device() == Some(&device) {
                    writes.push(Write::delete(
                        Table::Conflict,
                        [prefix.as_bytes(), key].concat(),
                    ));
                }
                Ok(true)
            },
        )?;
        Ok(writes)
    };
    let writes = umbel_storage::spawn_blocking(scan).await;
    bulk::commit(shard, term, writes.unwrap_or(Err(Refused::Stopping))?).await
}

/// Builds the rows that keep the IDs of a site's devices after an unlink. Blocks.
pub(super) fn former_device_writes(shard: &Shard, site: &str) -> Result<Vec<Write>, Refused> {
    let prefix = rows::replica_prefix(site, None);
    let mut writes = Vec::new();
    rows::scan_while(shard.rows(), Table::Replica, &prefix, None, |_, value| {
        let stored: StoredReplica = rows::decode(shard.rows(), value)?;
        if let SyncItem::Device(device) = &stored.item {
            let key = rows::former_device_key(site, device);
            writes.push(rows::put(Table::Replica, key, &true)?);
        }
        Ok(true)
    })?;
    Ok(writes)
}
