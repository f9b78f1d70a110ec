//! What is left of a session.

use umbel_core::topic::Filter;

use super::{Link, Options};
use crate::broker::outbound::{Leavings, RowsLeft};

/// What a session that is over leaves behind.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) subscriptions: Vec<(Filter, Options)>,
    /// Of a home.
    pub(crate) rows: RowsLeft,
    /// What was only in memory.
    pub(crate) leavings: Leavings,
}

/// What a connection leaves behind.
#[derive(Debug)]
pub(crate) struct Left {
    /// What was only in memory.
    pub(crate) leavings: Leavings,
    /// The highest sequence number the client was sent.
    pub(crate) sent: u64,
    /// Of a window: the way to its home.
    pub(crate) link: Option<Box<Link>>,
}
