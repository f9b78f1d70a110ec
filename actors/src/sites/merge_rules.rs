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
    mine: &Replica,
    incoming: &Incoming,
    (end, now): (SyncSide, Timestamp),
    shadow_bytes_max: usize,
) -> ReconcileResult {
    let (item, theirs) = (&incoming.item, &incoming.replica);
    let admits = |path: &str, text: Option<&str>| match item {
        SyncItem::Device(_) => {
            text.is_none_or(|text| content::is_valid_record_field(path, text))
                && !(end == SyncSide::Cloud && incoming.guarded.contains(path))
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
        let mut sizes = [mine, theirs]
            .into_iter()
            .filter_map(|one| content::shadow_bytes(&one.content()?));
        sizes.any(|size| bytes <= size)
    };
    let fits = |all: &Content| match item {
        SyncItem::Device(_) => content::decode_record(all).is_some(),
        SyncItem::Shadow(..) => content::shadow_bytes(all)
            .is_some_and(|bytes| bytes <= shadow_bytes_max || was_accepted(bytes)),
        SyncItem::Presence(_)
        | SyncItem::Certificate(..)
        | SyncItem::Ban(_)
        | SyncItem::Entry(..)
        | SyncItem::Resource(..) => true,
    };
    let terms = MergeConstraints {
        end,
        now,
        admits: &admits,
        fits: &fits,
    };
    reconcile(mine, theirs, &terms)
}
