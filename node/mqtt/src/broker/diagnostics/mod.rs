//! What operators use to find out why a client misbehaves: a trace of its packets, a subscription of their own, and the sessions
//! whose queues grow.
//!
//! [`Ask`] and [`Answer`] travel between nodes since release 0.2: variants and fields are only added at the end.

mod trace;
mod watch;

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use umbel_core::ids::{ClientId, NodeId};

pub(crate) use self::trace::{Seen, Tracer};
pub use self::{
    trace::{Recorded, Recording, TRACES_MAX, TraceEntry, TraceEvent, holds_credentials},
    watch::Watch,
};
use super::{Broker, mailbox::Mailbox};

/// Most slow consumers that a node names.
pub const BACKLOGS_MAX: usize = 100;

/// What every node is asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Records what a client does here. The same recording again changes nothing; another one replaces it.
    StartTrace(ClientId, Recording),
    /// Ends that now. What was recorded stays.
    StopTrace(ClientId),
    /// What was recorded, after the entry of some number of each node.
    ReadTrace(ClientId, Vec<(NodeId, u64)>),
    /// The sessions for which most messages wait.
    Backlogs,
}

/// What a node says to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// Its trace of the client, if it has one. Entries are only in the answer to [`Ask::ReadTrace`].
    Trace(Option<Recorded>),
    /// It runs as many traces as it may.
    Full,
    /// The longest queue first.
    Backlogs(Vec<Backlog>),
}

/// What waits for a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// For which.
    pub client: ClientId,
    /// Whether it has a connection.
    pub is_connected: bool,
    /// Messages that were sent and not acknowledged.
    pub inflight: u64,
    /// Messages that were not sent yet.
    pub queued: u64,
}

impl Broker {
    /// This node's answer, and who it is.
    pub fn diagnose(&self, ask: &Ask) -> (NodeId, Answer) {
        let (tracer, me) = (&self.common.tracer, self.common.nodes.me());
        let answer = match ask {
            Ask::StartTrace(client, recording) if !tracer.start(client, *recording) => Answer::Full,
            Ask::StartTrace(client, _) => Answer::Trace(tracer.read(client, u64::MAX)),
            Ask::StopTrace(client) => {
                tracer.stop(client);
                Answer::Trace(tracer.read(client, u64::MAX))
            },
            Ask::ReadTrace(client, after) => {
                let after = after.iter().find(|(node, _)| *node == me);
                Answer::Trace(tracer.read(client, after.map_or(0, |(_, number)| *number)))
            },
            Ask::Backlogs => Answer::Backlogs(self.backlogs()),
        };
        (me, answer)
    }

    /// Looks at each session, as a scrape does.
    fn backlogs(&self) -> Vec<Backlog> {
        let mut all = Vec::new();
        let mut look = |mailbox: &Mailbox, is_connected| {
            let (inflight, queued) = mailbox.lock().backlog();
            if queued > 0 {
                all.push(Backlog {
                    client: mailbox.client().clone(),
                    is_connected,
                    inflight: inflight as u64,
                    queued,
                });
            }
        };
        self.connections.connected.for_each(|mailbox| {
            // a window repeats what its home has
            if !mailbox.is_window() {
                look(mailbox, true);
            }
        });
        self.sessions
            .homes
            .for_each(|home| look(home, home.is_connected()));
        all.sort_by_key(|backlog| Reverse(backlog.queued));
        all.truncate(BACKLOGS_MAX);
        all
    }

    /// Who records packets of clients here.
    pub(crate) fn tracer(&self) -> &Tracer {
        &self.common.tracer
    }
}
