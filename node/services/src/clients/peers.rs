//! What other nodes know of sessions and connections, for the HTTP edge.

use std::{sync::Arc, time::Duration};

use umbel_actors::{Refused, ports::BoxFuture};
use umbel_core::{cluster::Release, ids::ClientId, message::Message};
use umbel_http::{Diagnosis, Elsewhere, port::EventStream};
use umbel_mqtt::broker::{ClientView, Kick, SubscriptionView, diagnostics};

use super::{
    gather::Operations,
    service::{Answer, Ask},
};

/// How long another node may take. Everything asked for is in its memory.
const WITHIN: Duration = Duration::from_secs(2);

impl Operations {
    async fn asked(&self, ask: Ask) -> impl Iterator<Item = Answer> {
        self.ask_all(&ask, WITHIN).await.into_values()
    }

    /// To look at a million sessions takes a moment.
    pub(super) async fn diagnose_here(
        &self,
        ask: diagnostics::Ask,
    ) -> Result<diagnostics::Answer, String> {
        let broker = Arc::clone(&self.0.broker);
        let answer = tokio::task::spawn_blocking(move || broker.diagnose(&ask).1).await;
        answer.map_err(|error| error.to_string())
    }

    /// Whether any other node did it.
    async fn done(&self, ask: Ask) -> bool {
        let mut answers = self.asked(ask).await;
        answers.any(|answer| matches!(answer, Answer::Done(true)))
    }
}

impl Elsewhere for Operations {
    fn is_nowhere(&self) -> bool {
        self.0.transport.is_none()
    }

    fn clients(&self, after: Option<ClientId>, limit: usize) -> BoxFuture<'_, Vec<ClientView>> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        Box::pin(async move {
            let mut all = Vec::new();
            for answer in self.asked(Ask::Clients { after, limit }).await {
                if let Answer::Clients(views) = answer {
                    all.extend(views);
                }
            }
            all
        })
    }

    fn client(&self, id: ClientId) -> BoxFuture<'_, Vec<ClientView>> {
        Box::pin(async move {
            let knows_targets = self.0.nodes.oldest_release() >= Release::V0_2;
            let ask = if knows_targets {
                Ask::Connection(id)
            } else {
                Ask::Client(id)
            };
            let mut all = Vec::new();
            for answer in self.asked(ask).await {
                if let Answer::Connection(Some(mut view), target) = answer {
                    if let Some(connection) = &mut view.connection {
                        connection.target = target;
                    }
                    all.push(view);
                } else if let Answer::Client(view) = answer {
                    all.extend(view);
                }
            }
            all
        })
    }

    fn subscriptions(&self, id: ClientId) -> BoxFuture<'_, Option<Vec<SubscriptionView>>> {
        Box::pin(async move {
            for answer in self.asked(Ask::Subscriptions(id)).await {
                if let Answer::Subscriptions(Some(found)) = answer {
                    return Some(found);
                }
            }
            None
        })
    }

    fn kick(&self, id: ClientId, how: Kick) -> BoxFuture<'_, bool> {
        Box::pin(self.done(Ask::Kick {
            client: id,
            kick: how,
        }))
    }

    fn diagnose(&self, ask: diagnostics::Ask) -> BoxFuture<'_, Result<Diagnosis, Refused>> {
        Box::pin(async move {
            if self.0.nodes.oldest_release() < Release::V0_2 {
                return Err(Refused::Unavailable);
            }
            let mut all = Diagnosis::default();
            let mut answers = self.ask_all(&Ask::Diagnose(ask), WITHIN).await;
            for peer in self.0.nodes.peers() {
                if let Some(Answer::Diagnosis(answer)) = answers.remove(&peer.node) {
                    all.answers.insert(peer.node, answer);
                } else {
                    all.missing.push(peer.node);
                }
            }
            Ok(all)
        })
    }

    fn events(&self) -> EventStream {
        super::feed::of_others(self.clone())
    }

    fn send_direct(&self, id: ClientId, message: Message) -> BoxFuture<'_, bool> {
        Box::pin(self.done(Ask::SendDirect {
            client: id,
            message: Box::new(message),
        }))
    }
}
