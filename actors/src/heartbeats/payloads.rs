//! What devices said with their last heartbeat: in memory only, for the next owner hears it with the next one.
//!
//! It is the message as it came, for people to read. Its numbers are the business of streams, and of [`crate::streams::latest`].

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use umbel_core::ids::ClientId;

use super::model::LastWords;
use crate::bookkeeping::admission::{Place, Places};

/// By device. Each takes a place of its node's.
#[derive(Debug, Default)]
pub(crate) struct AllLastWords(Mutex<HashMap<ClientId, (LastWords, Place)>>);

impl AllLastWords {
    /// Keeps what a device said; false if there is no room for one more device.
    pub(crate) fn keep(&self, client: &ClientId, words: LastWords, places: &Arc<Places>) -> bool {
        let mut all = self.0.lock();
        if let Some((before, _)) = all.get_mut(client) {
            *before = words;
            return true;
        }
        let Some(place) = places.take() else {
            return false;
        };
        all.insert(client.clone(), (words, place));
        true
    }

    /// What a device said last.
    pub(crate) fn of(&self, client: &ClientId) -> Option<LastWords> {
        self.0.lock().get(client).map(|(words, _)| words.clone())
    }

    /// The device is gone.
    pub(crate) fn forget(&self, client: &ClientId) {
        self.0.lock().remove(client);
    }

    /// The devices are another node's.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::time::Timestamp;

    use super::*;

    #[test]
    fn there_is_room_for_so_many_devices_and_always_for_what_one_says_next() {
        let (all, places) = (AllLastWords::default(), Places::new(1));
        let [one, other] = ["a", "b"].map(|id| ClientId::parse(id).expect("an id"));
        let words = |said: &str| LastWords {
            at: Timestamp::default(),
            said: said.to_owned(),
        };
        assert!(all.keep(&one, words("1"), &places));
        assert!(!all.keep(&other, words("2"), &places));
        assert!(all.keep(&one, words("3"), &places));
        assert_eq!((all.of(&one), all.of(&other)), (Some(words("3")), None));
        all.forget(&one);
        assert!(all.keep(&other, words("2"), &places));
    }
}
