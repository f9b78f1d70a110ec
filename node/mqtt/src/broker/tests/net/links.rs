//! Ordered links that tests can break, delay and heal.

use super::*;

enum LinkMessage {
    Request(Vec<u8>, oneshot::Sender<Result<Vec<u8>, String>>),
    Notification(Vec<u8>),
}

/// Capacity of one direction of a link.
const LINK_CAPACITY: usize = 100_000;

type Direction = (NodeId, NodeId);

type Pause = (oneshot::Sender<()>, std::sync::mpsc::Receiver<()>);

/// A held proposal.
pub(super) type Stalled = (Vec<Write>, oneshot::Sender<Result<(), ProposeError>>);

#[derive(Default)]
pub(super) struct Inner {
    pub(super) brokers: BTreeMap<NodeId, Weak<Broker>>,
    pub(super) owners: BTreeMap<ShardId, Owner>,
    /// Stalled terms and their held proposals.
    pub(super) stalled: BTreeMap<(ShardId, Term), Vec<Stalled>>,
    /// Tables whose scans block.
    pub(super) slow: BTreeSet<(ShardId, Table)>,
    /// The next scan of a table reports that it has its rows, and waits before it returns them.
    pub(super) pauses: BTreeMap<(ShardId, Table), Pause>,
    pub(super) broken: BTreeSet<Direction>,
    pub(super) held: BTreeSet<Direction>,
    pub(super) full: BTreeSet<Direction>,
    /// Number of breaks per direction. A break loses the messages in flight.
    pub(super) breaks: BTreeMap<Direction, u64>,
    ways: BTreeMap<Direction, mpsc::Sender<(u64, LinkMessage)>>,
    pub(super) parcels: u64,
    bytes: usize,
}

/// A one-shot hook for a node's next access to a shard.
pub(super) type ShardHook = (NodeId, ShardId, Box<dyn FnOnce() + Send>);

/// All links and the shard ownership.
#[derive(Default)]
pub(in super::super) struct Links {
    pub(super) inner: Mutex<Inner>,
    pub(super) changed: Notify,
    pub(super) transfer_hooks: Mutex<BTreeMap<NodeId, TransferHook>>,
    pub(super) on_look: Mutex<Option<ShardHook>>,
    /// Runs on the next scan.
    pub(super) on_read: Mutex<Option<ShardHook>>,
}

impl Links {
    /// Returns the size of the requests and notifications sent so far.
    pub(in super::super) fn sent_bytes(&self) -> usize {
        self.inner.lock().bytes
    }

    /// Moves a shard without notifying any node.
    pub(in super::super) fn move_shard(
        &self,
        ledger: &MemoryLedger,
        shard: ShardId,
        node: NodeId,
    ) -> Owner {
        let mut inner = self.inner.lock();
        let term = Term(inner.owners[&shard].term.0 + 1);
        let owner = Owner { node, term };
        ledger.set_term(shard, Some(term));
        inner.owners.insert(shard, owner);
        owner
    }

    /// The broker of a client's owner.
    pub(in super::super) fn owner_of(
        &self,
        client: &ClientId,
        shards: u16,
    ) -> Option<(NodeId, Arc<Broker>)> {
        let inner = self.inner.lock();
        let owner = inner
            .owners
            .get(&ShardId::for_key(client.as_str(), shards))?;
        let broker = inner.brokers.get(&owner.node)?.upgrade()?;
        Some((owner.node, broker))
    }

    fn post(self: &Arc<Self>, direction: Direction, message: LinkMessage) -> Result<(), PeerError> {
        let mut inner = self.inner.lock();
        if inner.broken.contains(&direction) {
            return Err(PeerError::NotConnected(direction.1));
        }
        if inner.full.contains(&direction) {
            return Err(PeerError::Busy(direction.1));
        }
        inner.parcels += 1;
        let (LinkMessage::Request(bytes, _) | LinkMessage::Notification(bytes)) = &message;
        inner.bytes += bytes.len();
        let breaks = inner.breaks.get(&direction).copied().unwrap_or_default();
        let sender = inner.ways.entry(direction).or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(LINK_CAPACITY);
            tokio::spawn(carry(Arc::downgrade(self), direction, receiver));
            sender
        });
        sender
            .try_send((breaks, message))
            .map_err(|_full| PeerError::Busy(direction.1))
    }

    fn is_lost(&self, direction: Direction, breaks: u64) -> bool {
        let inner = self.inner.lock();
        inner.breaks.get(&direction).copied().unwrap_or_default() != breaks
    }

    fn is_held(&self, direction: Direction) -> bool {
        self.inner.lock().held.contains(&direction)
    }
}

async fn carry(
    links: Weak<Links>,
    direction: Direction,
    mut receiver: mpsc::Receiver<(u64, LinkMessage)>,
) {
    while let Some((breaks, message)) = receiver.recv().await {
        let Some(links) = links.upgrade() else { return };
        loop {
            let changed = links.changed.notified();
            if !links.is_held(direction) {
                break;
            }
            changed.await;
        }
        if links.is_lost(direction, breaks) {
            continue;
        }
        let broker = links.inner.lock().brokers.get(&direction.1).cloned();
        let Some(broker) = broker.and_then(|broker| broker.upgrade()) else {
            continue;
        };
        match message {
            LinkMessage::Notification(bytes) => {
                broker.handle_notification(direction.0, decode::<PeerNotification>(&bytes));
            },
            LinkMessage::Request(bytes, responder) => {
                let mut response =
                    broker.handle_request(direction.0, decode::<PeerRequest>(&bytes));
                // the first poll follows at once
                let first_poll = futures_util::poll!(&mut response);
                let links = Arc::clone(&links);
                tokio::spawn(async move {
                    let response = match first_poll {
                        std::task::Poll::Ready(response) => response,
                        std::task::Poll::Pending => response.await,
                    };
                    let reverse = (direction.1, direction.0);
                    let is_cut = links.inner.lock().broken.contains(&reverse);
                    if !is_cut && !links.is_lost(direction, breaks) {
                        drop(responder.send(response.map(|reply| encode(&reply))));
                    }
                });
            },
        }
    }
}

fn encode<T: serde::Serialize>(value: &T) -> Vec<u8> {
    codec::encode(1, value).expect("encodes")
}

fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> T {
    let (_, body) = codec::split_format(bytes).expect("a format");
    codec::decode_body(body).expect("decodes")
}

impl TestCluster {
    /// Runs the owner's hook, as the first step of a planned transfer.
    pub(in super::super) fn begin_transfer(
        &self,
        shard: ShardId,
    ) -> BoxFuture<'static, TransferGuard> {
        let owner = self.owner(shard).node;
        self.links.transfer_hooks.lock()[&owner](shard)
    }

    /// Loses the responses to the requests of `from`, although they are executed. [`Self::heal`] ends that.
    pub(in super::super) fn lose_responses(&self, from: u64, to: u64) {
        self.links
            .inner
            .lock()
            .broken
            .insert((NodeId(to), NodeId(from)));
    }

    /// Removes the oldest held proposal, so that the test decides its outcome.
    pub(in super::super) fn take_stalled(&self, shard: ShardId, term: Term) -> Stalled {
        let mut inner = self.links.inner.lock();
        inner
            .stalled
            .get_mut(&(shard, term))
            .expect("stalled")
            .remove(0)
    }
}

/// One node's end of the links.
pub(super) struct TestPeers {
    pub(super) me: NodeId,
    pub(super) links: Arc<Links>,
}

impl Peers for TestPeers {
    fn request(
        &self,
        to: NodeId,
        request: PeerRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        let (sender, receiver) = oneshot::channel();
        let posted = self.links.post(
            (self.me, to),
            LinkMessage::Request(encode(&request), sender),
        );

        Box::pin(async move {
            posted?;
            match tokio::time::timeout(timeout, receiver).await {
                Ok(Ok(Ok(bytes))) => Ok(decode(&bytes)),
                Ok(Ok(Err(reason))) => Err(PeerError::Refused { node: to, reason }),
                Ok(Err(_)) | Err(_) => Err(PeerError::Unknown(to)),
            }
        })
    }

    fn notify(&self, to: NodeId, notification: PeerNotification) -> Result<(), PeerError> {
        self.links.post(
            (self.me, to),
            LinkMessage::Notification(encode(&notification)),
        )
    }
}
