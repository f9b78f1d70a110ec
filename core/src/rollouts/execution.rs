//! Executions: what becomes of one rollout or command on one device.
//!
//! The owner of a shard holds its unfinished executions in a [`Tracker`]. A [`Batch`] decides many things at once, and ends in
//! [`Changes`]: rows for one commit, then messages and effects. Everything that nobody asks for (joining, cancelling, timeouts,
//! rollback) follows from comparing an execution with its rollout, its device and the time ([`review`]), so a new owner needs
//! nothing but the rows. [`jobs`] and [`commands`] are what devices see of it.

pub use super::{
    batch::{Batch, Changes, Context, Store, Unreadable},
    execution_record::{ABSENT, Delivery, Details, Execution, Invocation, Key, Source, Task},
    execution_status::{Counts, Status},
    goal::{Applied, Effect},
    obsolete::{Obsolete, ObsoleteKind},
    request::{Code, Rejection, Reply, Request, RequestId, Response, StepTimer, Update},
    site::{SiteCommand, SiteReport},
    tracker::{Activity, Progress, Tracker},
};
pub use crate::message::{COMMAND_RETENTION, Command};
