//! Caches the types of downloading devices, so that a file stream does not call the shard owner for each block.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;
use umbel_core::ids::DeviceId;

const LIFETIME: Duration = Duration::from_mins(1);
/// Entries of one generation.
const ENTRIES_MAX: usize = 16_384;

struct Entry {
    device_type: Option<String>,
    read_at: Instant,
}

/// A full generation replaces the previous one.
#[derive(Default)]
pub(super) struct TypeCache {
    current: HashMap<DeviceId, Entry>,
    previous: HashMap<DeviceId, Entry>,
}

impl TypeCache {
    pub(super) fn get(&self, device: &DeviceId) -> Option<&str> {
        self.current
            .get(device)
            .or_else(|| self.previous.get(device))
            .filter(|entry| entry.read_at.elapsed() < LIFETIME)?
            .device_type
            .as_deref()
    }

    pub(super) fn insert(&mut self, device: DeviceId, device_type: Option<String>) {
        if self.current.len() >= ENTRIES_MAX {
            self.previous = std::mem::take(&mut self.current);
        }
        let entry = Entry {
            device_type,
            read_at: Instant::now(),
        };
        self.current.insert(device, entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cached_type_is_evicted_replaced_or_expires() {
        let device = |number: usize| DeviceId::parse(&format!("d{number}")).unwrap();
        let mut cache = TypeCache::default();
        for number in 0..=2 * ENTRIES_MAX {
            cache.insert(device(number), Some("door".to_owned()));
        }
        assert_eq!(cache.get(&device(0)), None);
        assert_eq!(cache.get(&device(ENTRIES_MAX)), Some("door"));

        cache.insert(device(ENTRIES_MAX), None);
        assert_eq!(cache.get(&device(ENTRIES_MAX)), None);

        tokio::time::advance(LIFETIME).await;
        assert_eq!(cache.get(&device(2 * ENTRIES_MAX)), None);
    }
}
