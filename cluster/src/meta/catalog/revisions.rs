//! Revision history: the last ten revisions per resource and 64 MiB in total. The oldest are
//! evicted first.

use umbel_core::{
    catalog::{Kind, Resource},
    ids::Name,
};
use umbel_storage::{Ledger, Write};

use super::rows::{self, Current, Head, OldRevision};
use crate::meta::rows::RowError;

/// Maximum old revisions per resource.
const OLDER_MAX: usize = 10;
/// Total size limit, equal to that of the current resources.
const OLDER_BYTES_MAX: u64 = 64 << 20;

/// Archives the replaced revision and evicts those over the limits. Returns the resource's history.
pub(super) fn archive_revision(
    ledger: &dyn Ledger,
    head: &mut Head,
    (kind, name): (Kind, &Name),
    before: Current,
    writes: &mut Vec<Write>,
) -> Result<Vec<u64>, RowError> {
    let ended = head.revision;
    let older = OldRevision {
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
    delete_revisions(ledger, head, &gone, writes)?;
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

/// Deletes the given revisions if they still exist.
pub(super) fn delete_revisions(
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
