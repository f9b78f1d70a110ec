//! State that remains after a session or a connection ends.

use umbel_core::topic::Filter;

use super::{Options, ProxyLink};
use crate::broker::outbound::{RemainingRows, Undelivered};

#[derive(Debug)]
pub(crate) struct EndedSession {
    pub(crate) subscriptions: Vec<(Filter, Options)>,
    /// Durable session only.
    pub(crate) rows: RemainingRows,
    /// Messages that were only in memory.
    pub(crate) undelivered: Undelivered,
}

#[derive(Debug)]
pub(crate) struct DetachedConnection {
    /// Messages that were only in memory.
    pub(crate) undelivered: Undelivered,
    /// The highest sequence number the client was sent.
    pub(crate) highest_sent: u64,
    /// Proxy only: the link to the durable session.
    pub(crate) link: Option<Box<ProxyLink>>,
}
