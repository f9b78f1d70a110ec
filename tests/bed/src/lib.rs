//! The testbed of the black-box tests, of `umbel-chaos` and of `umbel-loadtest`: nodes as processes, the networks and disks
//! they live on, and questions to them.
//!
//! A node is seen from outside only: its command line, its ports, `/proc`. Calls block, and fail with an error that says
//! what was tried. Nothing outlives the value that stands for it: processes are killed, namespaces are removed.

mod clock;
mod cluster;
mod command;
mod disk;
pub mod http;
mod launcher;
mod network;
mod ports;
mod process;
mod slow_disk;
mod usage;
mod wait;

pub use clock::Clock;
pub use cluster::{ClusterNode, is_whole, link_address};
pub use command::{Outcome, good, outcome};
pub use disk::{Disk, FileSystem, SETTLE};
pub use launcher::{Launcher, alone};
pub use network::{Namespace, Network};
pub use ports::free_addresses;
pub use process::{Endpoints, Process, log, raise_file_limit, tail};
pub use slow_disk::SlowDisk;
pub use usage::{Usage, cpu_and_parent, proportional_bytes, usage};
pub use wait::until;
