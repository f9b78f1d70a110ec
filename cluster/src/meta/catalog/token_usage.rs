//! When tokens were used last: a row beside each that was. It is no change of the token, so nobody is told.

use umbel_core::{catalog::Kind, ids::Name, time::Timestamp};
use umbel_storage::{Ledger, Write};

use super::rows;
use crate::meta::rows::RowError;

/// The rows that note these uses, of tokens that are still there and where nobody noted a later one.
pub(super) fn noted(
    ledger: &dyn Ledger,
    uses: &[(Name, Timestamp)],
) -> Result<Vec<Write>, RowError> {
    let mut writes = Vec::new();
    for (token, at) in uses {
        let is_there = rows::current(ledger, Kind::Token, token)?.is_some();
        if is_there && rows::last_use(ledger, token)?.is_none_or(|before| before < *at) {
            writes.push(rows::put_last_use(token, *at)?);
        }
    }
    Ok(writes)
}
