//! Revision history: the last ten revisions per resource and 64 MiB in total. The oldest are
//! evicted first.

use umbel_core::{
    catalog::{Kind, Resource},
    ids::Name,
};
use umbel_storage::{Ledger, Write};

use super::rows::{self, CurrentRevision, Head, OldRevision};
use crate::meta::rows::RowError;

/// Maximum old revisions per resource.
const OLD_REVISIONS_MAX: usize = 10;
/// Total size limit, equal to that of the current resources.
const OLD_REVISION_BYTES_MAX: u64 = 64 << 20;

/// Archives the replaced revision and evicts those over the limits. Returns the resource's history.
pub(super) fn archive_revision(
    ledger: &dyn Ledger,
    head: &mut Head,
    kind: Kind,
    name: &Name,
    previous: CurrentRevision,
    writes: &mut Vec<Write>,
) -> Result<Vec<u64>, RowError> {
    let replacing_revision = head.revision;
    let old_revision = OldRevision {
        kind,
        name: name.clone(),
        resource: previous.resource,
    };
    let write = rows::put_older(replacing_revision, &old_revision)?;
    head.older_bytes += rows::value_bytes(&write);
    writes.push(write);

    let mut retained = previous.older_revisions;
    retained.push(replacing_revision);
    let excess = retained.len().saturating_sub(OLD_REVISIONS_MAX);
    let expired: Vec<u64> = retained.drain(..excess).collect();
    delete_revisions(ledger, head, &expired, writes)?;

    let mut after = 0;
    while head.older_bytes > OLD_REVISION_BYTES_MAX {
        let oldest = rows::oldest_revisions(ledger, after)?;
        let Some((last_revision, _)) = oldest.last() else {
            break;
        };
        after = *last_revision;
        for (revision, bytes) in oldest {
            let delete = rows::delete_older(revision);
            if head.older_bytes > OLD_REVISION_BYTES_MAX && !writes.contains(&delete) {
                head.older_bytes = head.older_bytes.saturating_sub(bytes);
                writes.push(delete);
            }
        }
    }
    Ok(retained)
}

/// Deletes the given revisions if they still exist.
pub(super) fn delete_revisions(
    ledger: &dyn Ledger,
    head: &mut Head,
    revisions: &[u64],
    writes: &mut Vec<Write>,
) -> Result<(), RowError> {
    for revision in revisions {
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
    let Some(current) = rows::read_current(ledger, kind, name)? else {
        return Ok(None);
    };
    let mut resources = Vec::new();
    for revision in current.older_revisions.iter().rev() {
        resources.extend(rows::read_old_revision(ledger, *revision)?.map(|older| older.resource));
    }
    Ok(Some(resources))
}
