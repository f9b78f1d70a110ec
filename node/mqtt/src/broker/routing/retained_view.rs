//! Cluster-wide reads of retained messages for the HTTP API.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;
use tokio::time::{self, Duration, Instant};
use umbel_core::{
    ids::{NodeId, ShardId},
    message::Message,
};

use super::Routing;
use crate::broker::peers::routes::RetainedPageRequest;

/// Maximum page size.
const PAGE_MAX: usize = 1_000;

/// Timeout for a shard without an owner.
const OWNER_TIMEOUT: Duration = Duration::from_secs(2);

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Retained messages in the order of their topics.
#[derive(Clone, Debug, Default)]
pub struct RetainedPage {
    pub messages: Vec<Message>,
    /// Cursor for the next page, if there may be one.
    pub next: Option<String>,
}

/// A shard has no owner, or its owner does not respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a shard of retained messages cannot be read now")]
pub struct RetainedUnavailable;

impl Routing {
    /// Returns the committed retained message of a topic.
    pub(crate) async fn retained_get(
        &self,
        topic: &str,
    ) -> Result<Option<Message>, RetainedUnavailable> {
        let shard = ShardId::for_key(topic, self.common.ledger.shards());
        let page = self
            .collect_retained_page(topic, BTreeSet::from([shard]), None, 1)
            .await?;
        Ok(page.messages.into_iter().next())
    }

    /// Retained messages after a topic, in the order of their topics.
    pub(crate) async fn retained_list(
        &self,
        after: Option<&str>,
        limit: usize,
    ) -> Result<RetainedPage, RetainedUnavailable> {
        let shards = (0..self.common.ledger.shards()).map(ShardId).collect();
        self.collect_retained_page("#", shards, after, limit.clamp(1, PAGE_MAX))
            .await
    }

    /// Queries the owners of the shards and merges their pages.
    async fn collect_retained_page(
        &self,
        filter: &str,
        mut shards: BTreeSet<ShardId>,
        after: Option<&str>,
        limit: usize,
    ) -> Result<RetainedPage, RetainedUnavailable> {
        let deadline = Instant::now() + self.common.config.timeout_scale.apply(OWNER_TIMEOUT);
        let mut changes = self.common.nodes.changes();
        let mut messages = Vec::new();
        // The smallest cursor. Results beyond it are incomplete.
        let mut min_cursor: Option<String> = None;

        loop {
            changes.mark_unchanged();
            let request = self
                .group_shards_by_owner(&shards)
                .into_iter()
                .map(|(node, shards)| {
                    let request = RetainedPageRequest {
                        filter: filter.to_owned(),
                        shards,
                        after: after.map(str::to_owned),
                        limit,
                        committed_only: true,
                    };
                    let requested_shards = request.shards.clone();
                    (requested_shards, self.request_page(node, request))
                });

            // Send all requests first, so that they run concurrently.
            let request: Vec<_> = request.collect();
            for (requested_shards, response) in request {
                let Some(page) = response.await else { continue };
                for shard in requested_shards
                    .iter()
                    .filter(|shard| !page.unserved_shards.contains(shard))
                {
                    shards.remove(shard);
                }
                messages.extend(page.messages);
                min_cursor = match (min_cursor, page.next) {
                    (Some(current), Some(other)) => Some(current.min(other)),
                    (current, other) => current.or(other),
                };
            }

            if shards.is_empty() {
                return Ok(merge_page(messages, min_cursor, limit));
            }
            if Instant::now() >= deadline {
                return Err(RetainedUnavailable);
            }
            drop(time::timeout(RETRY_DELAY, changes.changed()).await);
        }
    }

    pub(super) fn group_shards_by_owner(
        &self,
        shards: &BTreeSet<ShardId>,
    ) -> BTreeMap<NodeId, Vec<ShardId>> {
        let mut by_owner: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for shard in shards {
            if let Some(owner) = self.common.nodes.owner(*shard) {
                by_owner.entry(owner.node).or_default().push(*shard);
            }
        }
        by_owner
    }
}

/// Sorts the messages and truncates them at `min_cursor` and `limit`.
fn merge_page(
    mut messages: Vec<Message>,
    min_cursor: Option<String>,
    limit: usize,
) -> RetainedPage {
    messages.sort_by(|a, b| a.topic.cmp(&b.topic));
    messages.dedup_by(|a, b| a.topic == b.topic);
    if let Some(min_cursor) = &min_cursor {
        messages.retain(|message| message.topic <= *min_cursor);
    }
    let mut next = min_cursor;
    if messages.len() > limit {
        messages.truncate(limit);
        next = messages.last().map(|message| message.topic.clone());
    }
    RetainedPage { messages, next }
}
