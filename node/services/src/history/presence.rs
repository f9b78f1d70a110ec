//! Who was there at some time: it is as it is now, except for the devices that have changed since.

use std::collections::BTreeMap;

use umbel_core::{device::Presence, ids::NodeId, time::Timestamp};
use umbel_history::{Devices, FirstChange, KeyRange, Query};

use super::service::{Inquiry, too_large};
use crate::{Services, error::ServiceError};

/// How the devices were at some time that have changed since.
#[derive(Debug, Default)]
pub struct PastPresence {
    changed: BTreeMap<String, Option<Presence>>,
    /// Nodes that did not answer: the changes that they saw are not known.
    pub missing: Vec<NodeId>,
}

impl PastPresence {
    /// The devices that have changed, of anybody's scope, each with the state that it had: `None` if it did not exist, or nobody knows.
    pub fn devices(&self) -> impl Iterator<Item = (&str, Option<Presence>)> {
        let changed = self.changed.iter();
        changed.map(|(id, state)| (id.as_str(), *state))
    }
}

/// Asks for the whole fleet, in as many parts as it takes.
pub async fn changed_since(
    services: &Services,
    at: Timestamp,
) -> Result<PastPresence, ServiceError> {
    let (mut inquiry, mut changed) = (Inquiry::new(services), BTreeMap::new());
    let mut shares = vec![KeyRange::ALL];
    while let Some(share) = shares.pop() {
        let query = Query::FirstChanges {
            devices: Devices::Share(share),
            after: at,
        };
        let Some(answer) = inquiry.try_ask(query).await? else {
            shares.extend(share.halves().ok_or_else(too_large)?);
            continue;
        };
        let state = |change: FirstChange| {
            let before = change.before.filter(|before| before.since <= at);
            Some(before.filter(|_| !change.is_deleted)?.state)
        };
        let firsts = answer.first_changes.into_iter();
        changed.extend(firsts.map(|(id, change)| (id, state(change))));
    }
    let missing = inquiry.gaps.missing_nodes.into_iter().map(NodeId);
    Ok(PastPresence {
        changed,
        missing: missing.collect(),
    })
}
