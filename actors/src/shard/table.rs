//! The slots of a shard, ordered by ID for listing and hashed for point lookups.
//!
//! A lookup in the ordered map reads about twenty IDs scattered in memory, which costs 5 µs per
//! activity update in a large fleet. The hash set costs one pointer per slot.

use std::{
    borrow::Borrow,
    collections::{BTreeMap, HashSet},
    hash::{Hash, Hasher},
    ops::Bound,
    sync::Arc,
};

use umbel_core::ids::ClientId;

use super::slot::Slot;

/// Both indexes of a shard's slots. The overhead is about 55 bytes per slot.
#[derive(Default)]
pub(crate) struct SlotTable {
    ordered: BTreeMap<ClientId, Arc<Slot>>,
    hashed: HashSet<ById>,
}

impl SlotTable {
    pub(crate) fn get(&self, id: &ClientId) -> Option<&Arc<Slot>> {
        self.hashed.get(id).map(|slot| &slot.0)
    }

    /// Returns the client's slot, and creates an empty one if necessary.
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

    /// Iterates over the slots after `id`, in ID order.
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

/// A slot that is hashed and compared by its client ID.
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
