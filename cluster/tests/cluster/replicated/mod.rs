//! Tests replicated shards in one process, with an in-memory network and in-memory disks.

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
