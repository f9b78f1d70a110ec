//! Forwards job requests and command responses to the shard owner, and acknowledges them after the
//! commit.

use std::sync::Arc;

use umbel_actors::{Missed, Refused};
use umbel_core::{
    ids::ClientId,
    message::{Message, Qos},
    rollouts::{
        commands::{self, ResponseTopic},
        execution::{Code, Rejection, Reply, Request},
        jobs::{self, JobTransport},
    },
    topic::Filter,
};

use super::{
    connections::Connections,
    reject,
    retry::RetryPolicy,
    settled::Settled,
    ticket::{Outcome, Pending, start_settled},
};
use crate::reason::ReasonCode;

impl Connections {
    /// Handles a job request or a command response. Returns `None` for other messages.
    pub(super) fn handle_execution_message(self: &Arc<Self>, message: &Message) -> Option<Pending> {
        // Messages from the cluster itself are not requests.
        let client = message.publisher.as_ref()?;
        if let Some(topic) = ResponseTopic::parse(&message.topic) {
            let device = topic.device.clone();
            let request = topic.read(&message.payload);
            let cause = message.cause.clone();
            return Some(
                self.forward(message, device, request, move |connections, response| {
                    let response =
                        topic.acknowledgement(response.as_ref().err(), connections.common.now());
                    let response = Message { cause, ..response };
                    drop(connections.routing.route(response, RetryPolicy::WhileBusy));
                }),
            );
        }

        let (device, (request_context, request)) =
            jobs::from_mqtt(&message.topic, &message.payload)?;
        let client = client.clone();
        let topic = message.topic.clone();
        Some(self.forward(
            message,
            device.clone().into(),
            request,
            move |connections, response| {
                let now = connections.common.now();
                let fill_urls =
                    |document: &str| connections.common.extensions.fill_urls(document, &device);
                let response =
                    response.and_then(|reply| request_context.fill_document(reply, fill_urls));
                let (suffix, payload) = match response {
                    Ok(reply) => (
                        "accepted",
                        request_context.accepted(&reply, JobTransport::Mqtt, now),
                    ),
                    Err(rejection) => ("rejected", request_context.rejected(&rejection, now)),
                };

                // As on AWS, only the requester gets the response, even without a subscription.
                let response = Message::from_cluster(
                    format!("{topic}/{suffix}"),
                    payload,
                    Qos::AtMostOnce,
                    now,
                );
                connections.send_direct(&client, response);
            },
        ))
    }

    fn forward(
        self: &Arc<Self>,
        message: &Message,
        device: ClientId,
        request: Result<Request, Rejection>,
        respond: impl FnOnce(&Self, Result<Reply, Rejection>) + Send + 'static,
    ) -> Pending {
        let request = match request {
            Ok(request) => request,
            Err(rejection) => {
                self.report_malformed(message, &rejection);
                respond(self, Err(rejection));
                return Pending::Ready(Outcome::Done);
            },
        };

        let connections = Arc::clone(self);
        start_settled(Box::pin(async move {
            let (result, outcome) = match connections.send_to_owner(&device, request).await {
                Ok(result) => (result, Outcome::Done),
                Err(error @ Refused::Overloaded) => (
                    Err(Code::RequestThrottled.with_message(error.to_string())),
                    Outcome::QuotaExceeded,
                ),
                Err(error) => (
                    Err(Code::InternalError.with_message(error.to_string())),
                    Outcome::Unavailable,
                ),
            };

            respond(&connections, result);
            Settled::with_retry(outcome, move |context| {
                connections
                    .handle_execution_message(context.message)
                    .unwrap_or(Pending::Ready(outcome))
            })
        }))
    }

    async fn send_to_owner(
        &self,
        device: &ClientId,
        request: Request,
    ) -> Result<Result<Reply, Rejection>, Refused> {
        let executions = self.common.fleet().and_then(|fleet| fleet.executions());
        executions
            .ok_or(Refused::Unavailable)?
            .request(device, request)
            .await
    }

    /// Reports a malformed request to operators, because many devices do not subscribe to
    /// rejections.
    fn report_malformed(&self, message: &Message, rejection: &Rejection) {
        if let Some(client) = &message.publisher {
            let rejection = reject::Rejection {
                request: "execution",
                reason: ReasonCode::PayloadFormatInvalid,
                topic: &message.topic,
                detail: &rejection.message,
            };
            self.common.rejected(client, rejection);
        }
    }

    /// Resends unanswered commands when a device subscribes to its own command topics. Other
    /// subscribers do not trigger this.
    pub(super) fn on_command_subscription(self: &Arc<Self>, client: &ClientId, filters: &[Filter]) {
        let mut devices = filters
            .iter()
            .filter_map(|filter| commands::subscribed_device(filter.as_str()));
        if let Some(device) = devices.find(|device| device == client) {
            let connections = Arc::clone(self);
            tokio::spawn(async move {
                if connections
                    .send_to_owner(&device, Request::Listening)
                    .await
                    .is_err()
                    && let Some(device) = device.as_device()
                {
                    connections.common.resends.add(device, Missed::Executions);
                }
            });
        }
    }
}
