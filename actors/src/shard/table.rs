//! The slots of a shard: in the order of their ids for lists, and by hash for everything that names one client.
//!
//! A search in the ordered map reads some twenty ids, each from another place in memory: in a large fleet that is five
//! microseconds for each sign of life. The hash set costs a pointer for each slot.

use std::{
    borrow::Borrow,
    collections::{BTreeMap, HashSet},
    hash::{Hash, Hasher},
    ops::Bound,
    sync::Arc,
};

use umbel_core::ids::ClientId;

use super::slot::Slot;

/// See the module. About 55 bytes for each entry beside the slot.
#[derive(Default)]
pub(crate) struct SlotTable {
    ordered: BTreeMap<ClientId, Arc<Slot>>,
    hashed: HashSet<ById>,
}

impl SlotTable {
    pub(crate) fn get(&self, id: &ClientId) -> Option<&Arc<Slot>> {
        self.hashed.get(id).map(|slot| &slot.0)
    }

    /// The slot of a client; a bare one is made if it has none.
    pub(crate) fn get_or_insert(&mut self, id: &ClientId) -> &Arc<Slot> {
        self.ordered.entry(id.clone()).or_insert_with(|| {
            let slot = Slot::new(id.clone());
            self.hashed.insert(ById(Arc::clone(&slot)));
            slot
        })
    }

    pub(crate) fn remove(&mut self, id: &ClientId) {
        self.ordered.remove(id);
        self.hashed.remove(id);
        if self.hashed.is_empty() {
            self.hashed.shrink_to_fit();
        }
    }

    /// The slots after an id, in the order of their ids.
    pub(crate) fn after(&self, id: Option<&ClientId>) -> impl Iterator<Item = &Arc<Slot>> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        self.ordered
            .range((from, Bound::Unbounded))
            .map(|(_, slot)| slot)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ordered.is_empty()
    }
}

/// A slot that is its own key.
struct ById(Arc<Slot>);

impl Borrow<ClientId> for ById {
    fn borrow(&self) -> &ClientId {
        self.0.id()
    }
}

impl Hash for ById {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.id().hash(state);
    }
}

impl PartialEq for ById {
    fn eq(&self, other: &Self) -> bool {
        self.0.id() == other.0.id()
    }
}

impl Eq for ById {}
