//! Executions: what becomes of one rollout or command on one device.
//!
//! The owner of a shard holds its unfinished executions in a [`Tracker`]. A [`Batch`] decides many things at once, and ends in
//! [`Changes`]: rows for one commit, then messages and effects. Everything that nobody asks for (joining, cancelling, timeouts,
//! rollback) follows from comparing an execution with its rollout, its device and the time ([`review`]), so a new owner needs
//! nothing but the rows. [`jobs`] and [`commands`] are what devices see of it.

mod batch;
pub mod commands;
mod forward;
mod goal;
pub mod jobs;
mod obsolete;
mod patch;
mod profile;
mod record;
mod request;
mod review;
mod serve;
mod site;
mod status;
#[cfg(test)]
mod tests;
mod tracker;
mod withdraw;

pub use batch::{Batch, Changes, Context, Store, Unreadable};
pub use goal::{Applied, Effect};
pub use obsolete::{Obsolete, ObsoleteKind};
pub use record::{
    ABSENT, COMMAND_RETENTION, Command, Delivery, Details, Execution, Invocation, Key, Source, Task,
};
pub use request::{Code, Rejection, Reply, Request, RequestId, Response, StepTimer, Update};
pub use site::{SiteCommand, SiteReport};
pub use status::{Counts, Status};
pub use tracker::{Activity, Progress, Tracker};
