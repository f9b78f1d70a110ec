//! Anti-entropy by digest: a gateway and an owner compare their connections without listing them.

use std::{
    iter::Sum,
    ops::{Add, Sub},
};

use serde::{Deserialize, Serialize};
use umbel_core::ids::{ClientId, SessionEpoch};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Sum of connection hashes. It is order-independent and can be updated incrementally.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest(u64);

impl Digest {
    /// Hashes one connection: XXH3-64 of the client ID, seeded with the epoch.
    pub fn for_connection(client: &ClientId, epoch: SessionEpoch) -> Self {
        Self(xxh3_64_with_seed(client.as_str().as_bytes(), epoch.0))
    }
}

impl Add for Digest {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }
}

impl Sub for Digest {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0.wrapping_sub(other.0))
    }
}

impl Sum for Digest {
    fn sum<I: Iterator<Item = Self>>(digests: I) -> Self {
        digests.fold(Self::default(), Add::add)
    }
}
