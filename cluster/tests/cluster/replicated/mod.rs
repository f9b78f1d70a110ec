//! Shards of several nodes in one process, over a net in memory and disks in memory.

#![expect(
    clippy::print_stdout,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests report figures, and fail by panicking wherever they are"
)]

mod damage;
mod disk_rollback;
mod faults;
mod fixture;
mod measurements;
mod members;
mod nodes;
mod on_disk;
mod overload;
mod schedule;
mod serving;
