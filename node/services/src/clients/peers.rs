//! What other nodes know of sessions and connections, for the HTTP edge.

use std::time::Duration;

use umbel_actors::{Refused, ports::BoxFuture};
use umbel_core::{ids::ClientId, message::Message};
use umbel_mqtt::broker::{ClientView, Kick, SubscriptionView, diagnostics};

use super::{
    diagnostics::Diagnosis,
    rpc::{
        Diagnose, DisconnectClient, GetClient, GetConnection, ListClients, ListSubscriptions,
        SendDirect,
    },
};
use crate::cluster::{ClusterService, rpc::WireRequest};

/// One view of a client out of those of several nodes: the connection of whoever has it (the latest, if a take-over is
/// on its way), the session of whoever keeps it.
pub(super) fn merged(views: impl IntoIterator<Item = ClientView>) -> Option<ClientView> {
    views.into_iter().reduce(|one, other| {
        let epoch = |view: &ClientView| view.connection.as_ref().map(|c| c.epoch);
        let (mut front, back) = if epoch(&other) > epoch(&one) {
            (other, one)
        } else {
            (one, other)
        };
        front.is_persistent |= back.is_persistent;
        front.subscriptions = front.subscriptions.max(back.subscriptions);
        front.inflight = front.inflight.max(back.inflight);
        front.queued = front.queued.max(back.queued);
        front
    })
}

#[cfg(test)]
mod tests {
    use umbel_core::{ids::SessionEpoch, time::Timestamp};
    use umbel_mqtt::broker::ConnectionView;

    use super::*;

    fn view(epoch: Option<u64>, subscriptions: usize, queued: u64) -> ClientView {
        ClientView {
            client: ClientId::parse("c").expect("an id"),
            connection: epoch.map(|epoch| ConnectionView {
                epoch: SessionEpoch(epoch),
                protocol: 5,
                clean_start: false,
                expiry_seconds: 60,
                keep_alive_seconds: 60,
                address: ([127, 0, 0, 1], 1).into(),
                listener: "mqtt".to_owned(),
                principal: "p".to_owned(),
                since: Timestamp::from_millis(0),
                target: None,
                kind: None,
            }),
            is_persistent: subscriptions > 0,
            subscriptions,
            inflight: 0,
            queued,
        }
    }

    #[test]
    fn a_connection_here_and_a_session_there_are_one_client() {
        for views in [
            [view(Some(3), 0, 0), view(None, 2, 7)],
            [view(None, 2, 7), view(Some(3), 0, 0)],
            [view(Some(2), 2, 7), view(Some(3), 0, 0)],
        ] {
            let one = merged(views).expect("one");
            assert_eq!(one.connection.expect("connected").epoch, SessionEpoch(3));
            assert_eq!(
                (one.subscriptions, one.queued, one.is_persistent),
                (2, 7, true)
            );
        }
        assert!(merged([]).is_none());
    }
}

/// How long another node may take. Everything asked for is in its memory.
const WITHIN: Duration = Duration::from_secs(2);

impl ClusterService {
    /// Whether any other node did it.
    async fn done(&self, request: impl WireRequest<Reply = bool>) -> bool {
        let replies = self.call_peers(request, WITHIN).await;
        replies.into_values().any(|is_done| is_done)
    }

    /// Their views of clients, up to `limit` from each node, in no order. A client whose connection is at one node and
    /// whose session is kept by another comes twice.
    pub(super) fn clients_on_peers(
        &self,
        after: Option<ClientId>,
        limit: usize,
    ) -> BoxFuture<'_, Vec<ClientView>> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        Box::pin(async move {
            let replies = self.call_peers(ListClients { after, limit }, WITHIN).await;
            replies.into_values().flatten().collect()
        })
    }

    /// Their views of one client.
    pub(super) fn client_on_peers(&self, id: ClientId) -> BoxFuture<'_, Vec<ClientView>> {
        Box::pin(async move {
            if !self.supports::<GetConnection>() {
                let replies = self.call_peers(GetClient(id), WITHIN).await;
                return replies.into_values().flatten().collect();
            }
            let replies = self.call_peers(GetConnection(id), WITHIN).await;
            let views = replies.into_values().filter_map(|(view, target)| {
                let mut view = view?;
                if let Some(connection) = &mut view.connection {
                    connection.target = target;
                }
                Some(view)
            });
            views.collect()
        })
    }

    /// The subscriptions of a session that one of them keeps.
    pub(super) fn subscriptions_on_peers(
        &self,
        id: ClientId,
    ) -> BoxFuture<'_, Option<Vec<SubscriptionView>>> {
        Box::pin(async move {
            let replies = self.call_peers(ListSubscriptions(id), WITHIN).await;
            replies.into_values().flatten().next()
        })
    }

    /// Ends a connection, wherever it is; false if nobody has it.
    pub(super) fn kick_on_peers(&self, id: ClientId, how: Kick) -> BoxFuture<'_, bool> {
        Box::pin(self.done(DisconnectClient {
            client: id,
            kick: how,
        }))
    }

    /// What they say about traces or slow consumers. Refused while one of them is too old to be asked.
    pub(super) fn diagnose_on_peers(
        &self,
        ask: diagnostics::Ask,
    ) -> BoxFuture<'_, Result<Diagnosis, Refused>> {
        Box::pin(async move {
            if !self.supports::<Diagnose>() {
                return Err(Refused::Unavailable);
            }
            let mut all = Diagnosis::default();
            let replies = self.call_peers(Diagnose(ask), WITHIN).await;
            all.answers.extend(replies.by_node);
            all.missing = replies.missing;
            Ok(all)
        })
    }

    /// Hands a message to a client, wherever it is connected; false if it is not.
    pub(super) fn send_direct_on_peers(
        &self,
        id: ClientId,
        message: Message,
    ) -> BoxFuture<'_, bool> {
        Box::pin(self.done(SendDirect {
            client: id,
            message: Box::new(message),
        }))
    }
}
