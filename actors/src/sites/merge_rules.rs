//! Validation rules and size limits for merging each kind of item.

use umbel_core::{
    sites::{
        Content, MergeConstraints, ReconcileResult, Replica, SyncItem, SyncSide, content, reconcile,
    },
    time::Timestamp,
};

use super::rpc::Incoming;

/// Merges an item from the peer with the local replica.
pub(crate) fn reconcile_incoming(
    local: &Replica,
    incoming: &Incoming,
    side: SyncSide,
    now: Timestamp,
    shadow_bytes_max: usize,
) -> ReconcileResult {
    let item = &incoming.item;
    let remote = &incoming.replica;
    let may_write = |path: &str, text: Option<&str>| match item {
        SyncItem::Device(_) => {
            text.is_none_or(|text| content::is_valid_record_field(path, text))
                && !(side == SyncSide::Cloud && incoming.protected_fields.contains(path))
        },
        SyncItem::Shadow(..) => text.is_none_or(|text| content::is_valid_shadow_field(path, text)),
        SyncItem::Presence(_)
        | SyncItem::Certificate(..)
        | SyncItem::Ban(_)
        | SyncItem::Entry(..)
        | SyncItem::Resource(..) => true,
    };

    // A shadow that one side accepted is not truncated because the other side has a lower limit.
    let was_accepted = |bytes| {
        let mut sizes = [local, remote]
            .into_iter()
            .filter_map(|replica| content::shadow_bytes(&replica.content()?));
        sizes.any(|size| bytes <= size)
    };
    let is_valid = |fields: &Content| match item {
        SyncItem::Device(_) => content::decode_record(fields).is_some(),
        SyncItem::Shadow(..) => content::shadow_bytes(fields)
            .is_some_and(|bytes| bytes <= shadow_bytes_max || was_accepted(bytes)),
        SyncItem::Presence(_)
        | SyncItem::Certificate(..)
        | SyncItem::Ban(_)
        | SyncItem::Entry(..)
        | SyncItem::Resource(..) => true,
    };

    let constraints = MergeConstraints {
        side,
        now,
        may_write: &may_write,
        is_valid: &is_valid,
    };
    reconcile(local, remote, &constraints)
}
