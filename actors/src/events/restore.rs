//! Adapts the event rows of a backup to a node that gets the media files of all former nodes.

use std::collections::BTreeSet;

use umbel_core::{
    events::{Event, FileId, MediaLocation},
    ids::NodeId,
};
use umbel_storage::{
    codec,
    table::{Table, Write},
};

use super::rows::{EVENT, FORMAT};

/// Returns the write that restores a row. If the row is an event, its files on the disk of any node
/// are assigned to `node` and added to `files`.
pub fn relocate_media(
    table: Table,
    key: &[u8],
    value: &[u8],
    node: NodeId,
    files: &mut BTreeSet<FileId>,
) -> Write {
    let relocate = || {
        let mut event: Event = codec::decode(FORMAT, value).ok()?;
        for attachment in event.merged.attachments.values_mut() {
            if let MediaLocation::Node(stored_node) = &mut attachment.file.location {
                *stored_node = node;
                files.insert(attachment.file.id);
            }
        }
        codec::encode(FORMAT, &event).ok()
    };

    // An unreadable event stays as it is, and is reported when a request needs it.
    let relocated = (table == Table::Event && key.first() == Some(&EVENT)).then(relocate);
    Write::put(
        table,
        key,
        relocated.flatten().unwrap_or_else(|| value.to_vec()),
    )
}
