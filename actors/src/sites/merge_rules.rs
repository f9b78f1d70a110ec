//! What an end can hold of each kind of item.

use umbel_core::{
    sites::{Content, End, Item, Reconciled, Replica, Terms, content, reconcile},
    time::Timestamp,
};

use super::rpc::Incoming;

/// What this end makes of an item of the other.
pub(crate) fn reconciled(
    mine: &Replica,
    incoming: &Incoming,
    (end, now): (End, Timestamp),
    shadow_bytes_max: usize,
) -> Reconciled {
    let (item, theirs) = (&incoming.item, &incoming.replica);
    let admits = |path: &str, text: Option<&str>| match item {
        Item::Device(_) => {
            text.is_none_or(|text| content::is_of_record(path, text))
                && !(end == End::Cloud && incoming.guarded.contains(path))
        },
        Item::Shadow(..) => text.is_none_or(|text| content::is_of_shadow(path, text)),
        Item::Presence(_)
        | Item::Certificate(..)
        | Item::Ban(_)
        | Item::Entry(..)
        | Item::Resource(..) => true,
    };
    // What one end accepted is not cut because the other has a lower limit.
    let was_accepted = |bytes| {
        let mut sizes = [mine, theirs]
            .into_iter()
            .filter_map(|one| content::shadow_bytes(&one.content()?));
        sizes.any(|size| bytes <= size)
    };
    let fits = |all: &Content| match item {
        Item::Device(_) => content::record(all).is_some(),
        Item::Shadow(..) => content::shadow_bytes(all)
            .is_some_and(|bytes| bytes <= shadow_bytes_max || was_accepted(bytes)),
        Item::Presence(_)
        | Item::Certificate(..)
        | Item::Ban(_)
        | Item::Entry(..)
        | Item::Resource(..) => true,
    };
    let terms = Terms {
        end,
        now,
        admits: &admits,
        fits: &fits,
    };
    reconcile(mine, theirs, &terms)
}
