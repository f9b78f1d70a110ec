//! Rollback (amnesia) guard: votes of a node are void when its disk went back in time (fault F16).
//!
//! A node whose disk was restored to an older copy, or wiped, has forgotten votes it gave and entries it acknowledged. Its
//! own disk cannot tell; but the others remember, durably, the newest life they have met of each node, and a disk that
//! went back counts a life again. So:
//!
//! * Whoever sees a link come up tells the node at the other end which life of it was met last. Until that is answered,
//!   votes of that node do not count here, and it gets none from here.
//! * A node that hears of a life that it has not lived puts all its replicas on *probation*
//!   ([`crate::raft::group::Group::probation`]) before it answers: none votes or campaigns until it has caught up with a
//!   current leader. And it counts on from the life it heard of.
//!
//! What this cannot cover is a node that went back while, at the same time, the others that acknowledged with it are cut
//! off: that is two faults with three copies.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Mutex as AsyncMutex, watch},
    time::sleep,
};
use umbel_core::{
    backoff::{Backoff, Jitter},
    ids::NodeId,
};
use umbel_storage::{
    Boot,
    log::GroupLog,
    nodes::{Peer, Reach},
};

use crate::{
    duplicate_node::DuplicateNodes,
    identity::{self, life},
    raft::{
        mux::Mux,
        rpc::{Answer, Ask, NO_GROUP},
    },
    replicas::Hosted,
    verified_voters::Vouched,
};

/// When a node that has not answered is told again. One that was just started has its link before its groups, and elects
/// nobody in between: the first repetitions come soon.
const AGAIN: Backoff = Backoff {
    first: Duration::from_millis(10),
    max: Duration::from_millis(250),
    jitter: Jitter::None,
};
/// How long an answer may take. It waits for a disk where this node met a life that the other does not remember.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The lives of this node and of the others.
pub(crate) struct Lives {
    boot: Boot,
    log: Arc<dyn GroupLog>,
    hosted: Arc<Hosted>,
    mux: Weak<Mux>,
    /// The newest life met of each node; what is on disk.
    met: Mutex<BTreeMap<NodeId, Boot>>,
    vouched: Arc<Vouched>,
    /// Held while probation begins.
    regressing: AsyncMutex<()>,
    duplicates: Mutex<DuplicateNodes>,
}

impl Lives {
    /// With what the disk remembers.
    pub(crate) fn new(
        boot: Boot,
        log: Arc<dyn GroupLog>,
        hosted: Arc<Hosted>,
        mux: &Arc<Mux>,
    ) -> Result<Self, String> {
        let met = identity::met(log.as_ref()).map_err(|error| error.to_string())?;
        Ok(Self {
            boot,
            log,
            hosted,
            mux: Arc::downgrade(mux),
            met: Mutex::new(met),
            vouched: Arc::clone(mux.vouched()),
            regressing: AsyncMutex::default(),
            duplicates: Mutex::default(),
        })
    }

    /// A node says which life of this node it met last; true once this node has drawn its conclusions.
    pub(crate) async fn told(&self, from: NodeId, met: Option<Boot>, yours: Boot) -> bool {
        let done = yours == self.boot && self.heed(met).await;
        if done {
            self.vouched.was_answered(from);
        }
        done
    }

    /// Draws the conclusions from the life of this node that another one met last.
    async fn heed(&self, met: Option<Boot>) -> bool {
        let _only = self.regressing.lock().await;
        let lived = match identity::lives(self.log.as_ref()) {
            Ok(lived) => lived,
            Err(error) => {
                tracing::error!(%error, "cannot read this node's boot counter");
                return false;
            },
        };
        let Some(met) = met.filter(|met| *met != self.boot && life(*met) >= lived) else {
            return true;
        };
        tracing::error!(
            lived,
            met = life(met),
            "this node's disk was rolled back to an older state: its replicas do not vote until they have caught up"
        );
        for shard in self.hosted.all().values() {
            if let Err(error) = shard.begin_probation(self.log.as_ref()).await {
                tracing::error!(shard = %shard.id, %error, "cannot record that the replica must catch up before it votes");
                return false;
            }
        }
        let counted = identity::set_lives(self.log.as_ref(), life(met) + 1).await;
        counted.is_ok()
    }

    /// Tells a node which of its lives was met last; it has drawn its conclusions when it answers.
    async fn tell(&self, node: NodeId, boot: Boot) {
        let Some(mux) = self.mux.upgrade() else {
            return;
        };
        let met = self.met.lock().get(&node).copied();
        let ask = Ask::Met {
            met: met.map(|met| met.0),
            yours: boot.0,
        };
        let answer = mux.ask(node, NO_GROUP, &ask, None, ANSWER_WITHIN).await;
        if !matches!(answer, Ok(Answer::Done(true))) {
            return;
        }
        let newer = {
            let mut all = self.met.lock();
            let newer = met.is_none_or(|met| life(boot) > life(met));
            newer.then(|| {
                all.insert(node, boot);
                all.clone()
            })
        };
        if let Some(all) = newer
            && let Err(error) = identity::set_met(self.log.as_ref(), &all).await
        {
            tracing::warn!(%error, "cannot store the boot counters of other nodes");
        }
        // Remembered first: a vote that counted must not be one that this node forgets it could count.
        self.vouched.answered(node, boot);
    }

    /// Nodes that are there and have not answered; those who went are forgotten.
    fn open(&self, peers: &[Peer]) -> Vec<(NodeId, Boot)> {
        self.vouched.keep(peers);
        self.duplicates.lock().look(peers);
        peers
            .iter()
            .filter(|peer| peer.reach == Reach::Connected)
            .filter_map(|peer| Some((peer.node, peer.boot?)))
            .filter(|(node, _)| !self.vouched.has(*node))
            .collect()
    }
}

/// Tells others what was met of them, until it is aborted.
pub(crate) async fn run(lives: Arc<Lives>, mut peers: watch::Receiver<Vec<Peer>>) {
    let mut attempt = 0;
    loop {
        let now = peers.borrow_and_update().clone();
        let open = lives.open(&now);
        let nobody = open.is_empty();
        for (node, boot) in open {
            let lives = Arc::clone(&lives);
            tokio::spawn(async move { lives.tell(node, boot).await });
        }
        if nobody {
            attempt = 0;
            if peers.changed().await.is_err() {
                return;
            }
        } else {
            sleep(AGAIN.delay(attempt, 0)).await;
            attempt += 1;
        }
    }
}
