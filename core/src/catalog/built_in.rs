//! Resources that are there although nobody made them. They have revision 0, take no room, and come back when the resource
//! that replaced one is deleted.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use super::{
    alert_rule,
    copy::Resource,
    kind::{Kind, Name},
};
use crate::time::Timestamp;

type Resources = BTreeMap<Name, Arc<Resource>>;

static ALERT_RULES: LazyLock<Resources> = LazyLock::new(|| {
    let all = alert_rule::BUILT_IN.map(|(name, spec)| {
        let resource = Resource {
            spec: spec.to_owned(),
            revision: 0,
            changed_at: Timestamp::default(),
            changed_by: "$umbel".to_owned(),
        };
        (Name::parse(name).expect("we chose it"), Arc::new(resource))
    });
    all.into()
});

/// Those of a kind.
pub(super) fn of(kind: Kind) -> Option<&'static Resources> {
    (kind == Kind::AlertRule).then(|| &*ALERT_RULES)
}

/// Two lists in the order of names as one; of the same name, that of the first.
pub(super) fn overlaid<'a, T>(
    made: impl Iterator<Item = (&'a Name, T)>,
    built_in: impl Iterator<Item = (&'a Name, T)>,
) -> impl Iterator<Item = (&'a Name, T)> {
    let (mut made, mut built_in) = (made.peekable(), built_in.peekable());
    std::iter::from_fn(move || {
        let next = made.peek().map(|(name, _)| *name);
        built_in.next_if(|(name, _)| Some(*name) == next);
        let earlier = built_in.next_if(|(name, _)| next.is_none_or(|next| *name < next));
        earlier.or_else(|| made.next())
    })
}
