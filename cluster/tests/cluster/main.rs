//! Integration tests of shards and the meta group, with all nodes in one process.

mod disk;
mod memory;
mod meta;
mod replicated;
