//! Collects the delivery outcomes of a message and retries the failed parts.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::join_all;
use umbel_actors::ports::BoxFuture;
use umbel_core::ids::{NodeId, ShardId};
use umbel_storage::PeerError;

use super::{
    forward::{NodeRecipients, topic_device},
    lanes::{Envelope, Recipients, Reservation},
    progress::final_response,
};
use crate::broker::{
    metrics::{self, ForwardOutcome},
    peers::{
        PeerResponse,
        routes::{self as wire, Dest, OwnTopicScope},
    },
    retry::RetryPolicy,
    routing::Routing,
    settled::Settled,
    ticket::{Outcome, Pending},
};

/// The proposals made on this node.
#[derive(Debug, Default)]
pub(super) struct LocalCommits {
    /// The rows of a message, by shard.
    pub(super) commits: Vec<(ShardId, Pending)>,
    /// The shard with a row for the topic's own device.
    pub(super) device_shard: Option<ShardId>,
    /// The message is a running broadcast, or waits for one.
    pub(super) is_deferred: bool,
}

/// An in-flight delivery to another node.
pub(super) struct RemoteDelivery {
    pub(super) node: NodeId,
    pub(super) recipients: NodeRecipients,
    pub(super) response: BoxFuture<'static, Result<PeerResponse, PeerError>>,
}

/// The recipients to retry, by shard.
#[derive(Default)]
struct FailedRecipients {
    /// They wait for the next owner.
    unavailable: BTreeMap<ShardId, Recipients>,
    /// The shard is busy or full. The publisher decides about a retry.
    rejected: BTreeMap<ShardId, Recipients>,
}

impl FailedRecipients {
    /// Records a temporary failure, and returns any other outcome.
    fn record(&mut self, shard: ShardId, recipients: Recipients, outcome: Outcome) -> Outcome {
        let shards = match outcome {
            Outcome::Unavailable => &mut self.unavailable,
            Outcome::QuotaExceeded => &mut self.rejected,
            Outcome::Done | Outcome::NoMatch | Outcome::TooLarge => return outcome,
        };
        *shards.entry(shard).or_default() |= recipients;
        Outcome::NoMatch
    }
}

impl Routing {
    /// Waits for all deliveries. A part that an owner rejects is queued for retry immediately,
    /// without waiting for slower parts, so that it stays ahead of later messages.
    pub(super) async fn await_deliveries(
        self: Arc<Self>,
        envelope: &Envelope,
        local_commits: LocalCommits,
        deliveries: Vec<RemoteDelivery>,
    ) -> Settled {
        let device = topic_device(&envelope.message.topic, envelope.relay.as_deref());
        let device_shard = device.map(|client| self.common.shard_of(&client));
        let own_topic_shard = local_commits.device_shard;
        let is_deferred = local_commits.is_deferred;

        let commits = merge_by_shard(local_commits.commits)
            .into_iter()
            .map(|(shard, pending)| {
                let routing = &self;
                let mut reservations = Vec::new();
                if is_deferred {
                    reservations.push(routing.reserve(shard, routing.routes.node_id));
                }
                async move {
                    let mut failures = FailedRecipients::default();
                    let outcome = envelope.retry_policy.classify(pending.outcome().await);
                    if !outcome.is_done() && routing.routes.is_loaded(shard) {
                        routing.routes.recent_deliveries.remember_failure(
                            Dest::Shard(shard),
                            (routing.routes.node_id, envelope.id, false),
                        );
                    }

                    let recipients = Recipients {
                        includes_sessions: true,
                        includes_device: own_topic_shard == Some(shard),
                    };
                    let outcome = failures.record(shard, recipients, outcome);
                    Settled::new(outcome).and(
                        routing
                            .retry_failed_shards(envelope, failures, reservations)
                            .await,
                    )
                }
            });

        let deliveries = deliveries.into_iter().map(
            |RemoteDelivery {
                 node,
                 recipients: node_recipients,
                 response,
             }| {
                let routing = &self;
                async move {
                    let mut failures = FailedRecipients::default();
                    let first_response = response.await;
                    let mut reservations = Vec::new();
                    if matches!(
                        first_response,
                        Ok(PeerResponse::Routes(wire::RouteResponse::InProgress))
                    ) {
                        let own_topic_shard = device_shard
                            .filter(|_| node_recipients.own_topic == OwnTopicScope::Everywhere);
                        for shard in node_recipients
                            .shards
                            .iter()
                            .copied()
                            .chain(own_topic_shard)
                        {
                            reservations.push(routing.reserve(shard, node));
                        }
                    }

                    let response =
                        final_response(&*routing.common.peers, node, envelope.id, first_response)
                            .await;
                    let is_lost =
                        response.is_err() && !node_recipients.clean_recipients().is_none();
                    let mut outcome = evaluate_response(
                        &node_recipients,
                        response,
                        &mut failures,
                        device_shard,
                        envelope.retry_policy,
                    );
                    if is_lost {
                        outcome = outcome.and(routing.wait_for_node(
                            node,
                            node_recipients.clean_recipients(),
                            envelope,
                        ));
                    }
                    Settled::new(outcome).and(
                        routing
                            .retry_failed_shards(envelope, failures, reservations)
                            .await,
                    )
                }
            },
        );

        let (commits, deliveries) = tokio::join!(join_all(commits), join_all(deliveries));
        let results = commits.into_iter().chain(deliveries);
        results.fold(Settled::new(Outcome::NoMatch), Settled::and)
    }

    fn reserve(&self, shard: ShardId, node: NodeId) -> Reservation<'_> {
        let owner = self.common.nodes.owner(shard);
        let term = owner
            .filter(|owner| owner.node == node)
            .map(|owner| owner.term);
        self.routes.retry_queues.reserve(shard, node, term)
    }

    async fn retry_failed_shards(
        self: &Arc<Self>,
        envelope: &Envelope,
        failed: FailedRecipients,
        reservations: Vec<Reservation<'_>>,
    ) -> Settled {
        // Queue all parts before awaiting any, to keep them ahead of later messages.
        let waiting: Vec<Pending> = failed
            .unavailable
            .into_iter()
            .map(|(shard, recipients)| self.wait_for_owner(shard, recipients, envelope))
            .collect();
        drop(reservations);

        let mut settled = Settled::new(Outcome::NoMatch);
        for (shard, recipients) in failed.rejected {
            let routing = Arc::clone(self);
            settled = settled.and(routing.or_redeliver(
                Outcome::QuotaExceeded,
                shard,
                recipients,
                envelope.clone(),
            ));
        }
        for pending in waiting {
            settled = settled.and(pending.settled().await);
        }
        settled
    }
}

/// Combines the commits of each shard. A retry that began before all have ended would repeat the others.
fn merge_by_shard(mut commits: Vec<(ShardId, Pending)>) -> Vec<(ShardId, Pending)> {
    commits.sort_by_key(|(shard, _)| *shard);
    commits.dedup_by(|(shard, commit), (previous_shard, merged)| {
        let is_same_shard = shard == previous_shard;
        if is_same_shard {
            *merged = merged.clone().and(commit.clone());
        }
        is_same_shard
    });
    commits
}

/// Returns the outcome of a response, and adds the parts to retry to `failures`.
fn evaluate_response(
    recipients: &NodeRecipients,
    response: Result<PeerResponse, PeerError>,
    failures: &mut FailedRecipients,
    device_shard: Option<ShardId>,
    retry_policy: RetryPolicy,
) -> Outcome {
    let mut outcome = Outcome::NoMatch;
    if let Ok(PeerResponse::Routes(wire::RouteResponse::Delivered {
        others: others_outcome,
        own: own_topic_outcome,
        shards,
    })) = response
    {
        outcome = outcome.and(others_outcome.into());
        for (shard, shard_outcome) in shards {
            let shard_outcome = retry_policy.classify(shard_outcome.into());
            outcome = outcome.and(failures.record(shard, Recipients::SESSIONS, shard_outcome));
        }
        outcome = outcome.and(match device_shard {
            Some(shard) => failures.record(shard, Recipients::OWN, own_topic_outcome.into()),
            None => own_topic_outcome.into(),
        });

        let is_accepted = failures.unavailable.is_empty() && failures.rejected.is_empty();
        metrics::forwarded(if is_accepted && outcome.is_done() {
            ForwardOutcome::Done
        } else {
            ForwardOutcome::Refused
        });
        return outcome;
    }

    metrics::forwarded(ForwardOutcome::Lost);
    for shard in &recipients.shards {
        failures.record(*shard, Recipients::SESSIONS, Outcome::Unavailable);
    }
    if let Some(shard) = device_shard.filter(|_| recipients.own_topic == OwnTopicScope::Everywhere)
    {
        failures.record(shard, Recipients::OWN, Outcome::Unavailable);
    }
    outcome
}
