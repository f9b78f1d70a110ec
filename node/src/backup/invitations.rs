//! Withdraws the open invitations of a backup. A guest may have used one since, and been removed again.

use std::sync::Arc;

use anyhow::Result;
use umbel_core::{device::Customers, ids::ShardId};
use umbel_storage::{Ledger, Table, record::DeviceRows};

use super::{
    command::{RowBatch, commit},
    versions::for_each_row,
};

pub(super) async fn withdraw(ledger: &Arc<dyn Ledger>) -> Result<()> {
    for shard in (0..ledger.shards()).map(ShardId) {
        let mut writes = Vec::new();
        for_each_row(ledger, shard, Table::Device, |key, row| {
            let ledger = ledger.as_ref();
            let rows = DeviceRows { ledger, shard, key };
            if let Some(mut record) = rows.complete(row)?
                && let Some(customers) = record.customers.as_mut().map(Arc::<Customers>::make_mut)
                && customers.withdraw_invitations()
            {
                // Only an upgraded cluster has customers.
                rows.put(None, &record, true, &mut writes)?;
            }
            Ok(())
        })?;

        let mut batch = RowBatch::default();
        for write in writes {
            if let Some(full_batch) = batch.push(write) {
                commit(ledger, shard, full_batch).await?;
            }
        }
        commit(ledger, shard, batch.writes).await?;
    }
    Ok(())
}
