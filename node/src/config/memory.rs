//! `[memory]`: the memory limit for load shedding.

use serde::{Deserialize, Serialize};

use super::{
    ConfigError,
    resolve::positive,
    schema::{self, section},
    units::Size,
};

section!(
    /// [Load shedding](overload.md) near the memory limit.
    Memory {
        /// Memory limit of the process. The cgroup's limit or the machine's memory applies if it is lower, or if this key is not set.
        limit: Option<Size> = None,
        /// Whether the node sheds load from 80% of the limit.
        shed_load: bool = true,
    }
);

/// See `[memory]`.
#[derive(Clone, Copy, Debug)]
pub struct MemoryConfig {
    pub limit: Option<u64>,
    pub shed_load: bool,
}

pub(super) fn resolve(raw: &Memory) -> Result<MemoryConfig, ConfigError> {
    let limit = raw.limit.map(|size| positive("memory.limit", size.0));
    Ok(MemoryConfig {
        limit: limit.transpose()?,
        shed_load: raw.shed_load,
    })
}
