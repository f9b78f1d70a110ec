//! Hides the records of erased devices from readers. Their rows cannot be rewritten, because the
//! keys are byte offsets.

use umbel_core::changes::{Change, ChangeRecord};
use umbel_storage::Table;

use super::rows::{self, Scanner};
use crate::{
    erasure::marker::{self, Marker},
    model::Refused,
    records::{self, Rows},
    shard::Shard,
};

/// Returns whether readers may see the record, and removes its erased messages. The current state
/// and the deletions remain visible, because a lagging mirror needs them.
pub(super) fn redact(rows: Rows<'_>, record: &mut ChangeRecord) -> Result<bool, Refused> {
    let marker = Marker::get(rows, record.client.as_str())?;
    if marker.is_none_or(|marker| record.at >= marker.cutoff) {
        return Ok(true);
    }

    record.messages.clear();
    Ok(match &record.change {
        Change::Shadow { kind, stored } if stored.document.is_some() => {
            let row = rows.get(Table::Shadow, &records::shadow_key(&record.client, kind))?;
            let current = row.map(|row| rows.decode_shadow(&row)).transpose()?;
            current.is_some_and(|current| {
                current.document.is_some()
                    && current.version == stored.version
                    && current.updated_at == stored.updated_at
            })
        },
        Change::Presence {
            presence,
            reason,
            epoch,
            ..
        } => rows.device(&record.client)?.is_some_and(|current| {
            current.presence == *presence && current.reason == *reason && current.epoch == *epoch
        }),
        Change::Shadow { .. }
        | Change::Attributes { .. }
        | Change::Deleted { .. }
        | Change::LeftScope => true,
    })
}

/// Deletes markers that hide no stored record any more.
pub(super) async fn expire_markers(shard: &Shard) -> Result<(), Refused> {
    let purged_position = shard.common.erasures.read().progress().purged;
    if purged_position == 0 || !marker::any(shard.rows())? {
        return Ok(());
    }

    let now = shard.common.clock.shared();
    let trimmed_offset = rows::get(shard.rows(), rows::TRIMMED)?.unwrap_or(0);
    let oldest_record = Scanner::new(shard.rows(), trimmed_offset).next_record()?;
    marker::expire(shard, oldest_record.map_or(now, |(_, record)| record.at)).await
}
