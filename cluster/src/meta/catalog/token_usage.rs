//! Last-use times of tokens. They are separate rows, so an update is not a catalog change and
//! notifies no watcher.

use umbel_core::{catalog::Kind, ids::Name, time::Timestamp};
use umbel_storage::{Ledger, Write};

use super::rows;
use crate::meta::rows::RowError;

/// Builds the writes for tokens that still exist and have no later recorded use.
pub(super) fn last_use_writes(
    ledger: &dyn Ledger,
    uses: &[(Name, Timestamp)],
) -> Result<Vec<Write>, RowError> {
    let mut writes = Vec::new();
    for (token, used_at) in uses {
        let exists = rows::read_current(ledger, Kind::Token, token)?.is_some();
        if exists && rows::last_use(ledger, token)?.is_none_or(|previous| previous < *used_at) {
            writes.push(rows::put_last_use(token, *used_at)?);
        }
    }
    Ok(writes)
}
