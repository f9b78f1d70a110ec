//! Older revisions: the last ten of each resource, and 64 MiB of all; the oldest go first.

use umbel_core::{
    catalog::{Kind, Resource},
    ids::Name,
};
use umbel_storage::{Ledger, Write};

use super::rows::{self, Current, Head, Older};
use crate::meta::rows::RowError;

/// Older revisions of one resource.
const OLDER_MAX: usize = 10;
/// Bytes of the older revisions of all: as much as the resources themselves may have.
const OLDER_BYTES_MAX: u64 = 64 << 20;

/// Keeps what a change ends, and forgets what there is no room for. Returns the older revisions of the resource.
pub(super) fn keep(
    ledger: &dyn Ledger,
    head: &mut Head,
    (kind, name): (Kind, &Name),
    before: Current,
    writes: &mut Vec<Write>,
) -> Result<Vec<u64>, RowError> {
    let ended = head.revision;
    let older = Older {
        kind,
        name: name.clone(),
        resource: before.resource,
    };
    let write = rows::put_older(ended, &older)?;
    head.older_bytes += rows::weight(&write);
    writes.push(write);
    let mut kept = before.older;
    kept.push(ended);
    let spare = kept.len().saturating_sub(OLDER_MAX);
    let gone: Vec<u64> = kept.drain(..spare).collect();
    forget(ledger, head, &gone, writes)?;
    let mut after = 0;
    while head.older_bytes > OLDER_BYTES_MAX {
        let oldest = rows::oldest(ledger, after)?;
        let Some((last, _)) = oldest.last() else {
            break;
        };
        after = *last;
        for (revision, bytes) in oldest {
            let delete = rows::delete_older(revision);
            if head.older_bytes > OLDER_BYTES_MAX && !writes.contains(&delete) {
                head.older_bytes = head.older_bytes.saturating_sub(bytes);
                writes.push(delete);
            }
        }
    }
    Ok(kept)
}

/// Forgets older revisions, as far as they are still there.
pub(super) fn forget(
    ledger: &dyn Ledger,
    head: &mut Head,
    gone: &[u64],
    writes: &mut Vec<Write>,
) -> Result<(), RowError> {
    for revision in gone {
        let delete = rows::delete_older(*revision);
        if let Some(bytes) = rows::older_bytes(ledger, *revision)?
            && !writes.contains(&delete)
        {
            head.older_bytes = head.older_bytes.saturating_sub(bytes);
            writes.push(delete);
        }
    }
    Ok(())
}

/// The older revisions of a resource that are still there, newest first; `None` if there is no such resource.
pub(super) fn list(
    ledger: &dyn Ledger,
    kind: Kind,
    name: &Name,
) -> Result<Option<Vec<Resource>>, RowError> {
    let Some(current) = rows::current(ledger, kind, name)? else {
        return Ok(None);
    };
    let mut found = Vec::new();
    for revision in current.older.iter().rev() {
        found.extend(rows::older(ledger, *revision)?.map(|older| older.resource));
    }
    Ok(Some(found))
}
