//! Testbed for the black-box tests, `umbel-chaos` and `umbel-loadtest`: node processes, their
//! networks and disks, and an HTTP client.
//!
//! A node is observed only from outside: its command line, its ports and `/proc`. Calls block, and
//! errors describe the attempted operation. Dropping a value releases its resource: processes are
//! killed and namespaces are removed.

mod clickhouse;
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
pub mod tunnel;
mod usage;
mod wait;

pub use clickhouse::clickhouse_config;
pub use clock::Clock;
pub use cluster::{ClusterNode, is_cluster_healthy, link_address};
pub use command::{Outcome, outcome, run_checked};
pub use disk::{Disk, FREEZE_DELAY, FileSystem};
pub use launcher::{Launcher, single_node_config};
pub use network::{Namespace, Network};
pub use ports::free_addresses;
pub use process::{Endpoints, Process, log, raise_file_limit, tail};
pub use slow_disk::SlowDisk;
pub use usage::{Usage, cpu_and_parent, peak_bytes, proportional_bytes, thread_cpu, usage};
pub use wait::until;
