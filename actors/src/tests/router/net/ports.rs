//! Test doubles for one node: the store, the links and the broker.

use super::*;

/// One node's view of the shared store. It can write only to its own shards.
pub(crate) struct NodeLedger {
    pub(crate) me: NodeId,
    pub(crate) net: Arc<TestCluster>,
    pub(crate) alive: watch::Receiver<bool>,
}

impl Ledger for NodeLedger {
    fn shards(&self) -> u16 {
        SHARDS
    }

    fn term(&self, shard: ShardId) -> Option<Term> {
        let owner = self.net.owners.lock().get(&shard).copied()?;
        let has_lease = !self.net.is_lapsed.load(Ordering::SeqCst);
        (self.leads(shard) && has_lease).then_some(owner.term)
    }

    fn leads(&self, shard: ShardId) -> bool {
        let owner = self.net.owners.lock().get(&shard).copied();
        owner.is_some_and(|owner| owner.node == self.me) && *self.alive.borrow()
    }

    fn hosts(&self, _: ShardId) -> bool {
        true
    }

    fn propose(&self, shard: ShardId, term: Term, writes: Vec<Write>) -> Receipt {
        if self.net.is_refused() {
            Receipt::ready(Err(ProposeError::Busy))
        } else if self.term(shard) == Some(term) {
            self.net.ledger.propose(shard, term, writes)
        } else {
            Receipt::ready(Err(ProposeError::NotOwner))
        }
    }

    fn get(&self, shard: ShardId, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.net.ledger.get(shard, table, key)
    }

    #[expect(clippy::disallowed_methods, reason = "a slow disk blocks its thread")]
    fn scan(
        &self,
        shard: ShardId,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Pairs, ReadError> {
        // Block the thread like a disk, with a limit so that a failing test terminates.
        let until = std::time::Instant::now() + 2 * super::super::super::TEST_TIMEOUT;
        while *self.net.slow.lock() == Some(shard) && std::time::Instant::now() < until {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.net.ledger.scan(shard, table, prefix, after, limit)
    }
}

/// The RPC transport of one node. Messages are encoded and decoded as on a real link.
pub(crate) struct FakeTransport {
    pub(crate) me: NodeId,
    pub(crate) net: Arc<TestCluster>,
}

impl FakeTransport {
    fn to(&self, node: NodeId) -> Result<Arc<TestNode>, PeerError> {
        let cut = self.net.cut.lock();
        let site = self.net.sites.lock().get(&node).map(Arc::clone);
        let site = site.filter(|_| !cut.contains(&(self.me, node)));
        site.ok_or(PeerError::NotConnected(node))
    }
}

impl Peers for FakeTransport {
    fn call(
        &self,
        node: NodeId,
        request: &FleetRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<FleetResponse, PeerError>> {
        let (me, net) = (self.me, Arc::clone(&self.net));
        let label = request.label();
        net.asked.lock().push((me, node, label));

        let target = match self.to(node) {
            Ok(target) => target,
            Err(error) => return Box::pin(std::future::ready(Err(error))),
        };
        let outcome = net.rpc_outcome(label);
        if matches!(outcome, RpcOutcome::RequestLost) {
            return Box::pin(std::future::ready(Err(PeerError::Unknown(node))));
        }

        let request = codec::encode(1, request).expect("encodes");
        // As on a real link, the request is processed even if the caller stops waiting.
        let task = tokio::spawn(async move {
            let request: FleetRequest = codec::decode(1, &request).expect("decodes");
            if let RpcOutcome::RequestDelayed(mut gate) = outcome.clone() {
                gate.wait_for(|is_open| *is_open)
                    .await
                    .expect("the sender is alive");
            }
            let mut alive = target.alive.subscribe();
            let response = tokio::select! {
                response = target.router.serve(me, request) => response,
                _ = alive.wait_for(|alive| !*alive) => return Err(PeerError::Unknown(node)),
            };

            let lost = net.lose.lock().take_if(|lose| lose.0 == label);
            if let Some((_, callback)) = lost {
                callback();
                return Err(PeerError::Unknown(node));
            }
            if let RpcOutcome::Delayed(mut gate) = outcome.clone() {
                gate.wait_for(|is_open| *is_open)
                    .await
                    .expect("the sender is alive");
            }
            if matches!(outcome, RpcOutcome::ResponseLost) || net.cut.lock().contains(&(node, me)) {
                return Err(PeerError::Unknown(node));
            }

            let response = codec::encode(1, &response).expect("encodes");
            Ok(codec::decode(1, &response).expect("decodes"))
        });

        Box::pin(async move {
            match tokio::time::timeout(timeout, task).await {
                Ok(Ok(response)) => response,
                Ok(Err(_)) | Err(_) => Err(PeerError::Unknown(node)),
            }
        })
    }

    fn notify(&self, node: NodeId, request: &FleetRequest) -> Result<(), PeerError> {
        drop(self.call(node, request, Duration::from_secs(5)));
        self.to(node).map(|_| ())
    }
}

pub(crate) struct FakeBroker {
    pub(crate) me: NodeId,
    pub(crate) net: Arc<TestCluster>,
    pub(crate) alive: watch::Receiver<bool>,
}

impl Outbox for FakeBroker {
    fn publish(&self, message: Arc<Message>) -> BoxFuture<'static, ()> {
        if !*self.alive.borrow() {
            // A dead node publishes nothing.
            return Box::pin(std::future::pending());
        }
        let mut body = serde_json::from_slice(&message.payload).unwrap_or(Value::Null);
        if let Some(cause) = &message.cause {
            body["cause"] = cause.id.into();
        }
        let mut published = self.net.published.lock();
        published.push((self.me, message.topic.clone(), body));
        drop(published);
        let mut publishing = self.net.publishing.lock();
        match publishing.as_mut() {
            Some(publishing) => publishing(&message.topic),
            None => Box::pin(std::future::ready(())),
        }
    }

    fn evict(&self, client: &ClientId, epoch: SessionEpoch, gateway: NodeId, reason: EvictReason) {
        if !*self.alive.borrow() || self.net.cut.lock().contains(&(self.me, gateway)) {
            return;
        }

        let node = self.net.sites.lock().get(&gateway).map(Arc::clone);
        if let Some(node) = node {
            node.evicted.lock().push((client.clone(), epoch, reason));
            let is_here = {
                let mut open = node.open.lock();
                let is_here = open
                    .get(client)
                    .is_some_and(|open_epoch| *open_epoch <= epoch);
                if is_here {
                    open.remove(client);
                }
                is_here
            };

            if is_here {
                let client = client.clone();
                tokio::spawn(async move {
                    let cause = DisconnectReason::DuplicateClientId;
                    let disconnect = node.router.disconnect(&client, epoch, cause, None, false);
                    if let Err(cause) = disconnect.await {
                        tracing::debug!(error = %cause, "recorded later");
                    }
                });
            } else {
                node.router.on_missed_eviction(client);
            }
        }
    }

    fn end_session(&self, _: &ClientId, _: SessionEpoch) {}
}
