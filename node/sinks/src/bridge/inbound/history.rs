//! The recent subscriptions of a bridge. MQTT cannot list those of a persistent session.
//! All nodes share the history, because any of them can take over the sessions.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use tokio::time::sleep;
use umbel_core::topic::{Filter, Limits};

use crate::{queue::Queue, stats::Direction};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Failed reads that a start or an election explains.
const QUIET_FAILURES_MAX: u32 = 3;
const GENERATIONS_MAX: usize = 16;

/// The filters of each connection between two edits.
type Generation = Vec<Vec<Filter>>;

/// Generations, oldest first.
#[derive(Default)]
pub(super) struct FilterHistory(Vec<Generation>);

impl FilterHistory {
    fn decode(text: Option<&str>) -> serde_json::Result<Self> {
        let texts: Vec<Vec<Vec<String>>> = serde_json::from_str(text.unwrap_or("[]"))?;
        let parse = |group: &Vec<String>| -> Vec<Filter> {
            group
                .iter()
                .filter_map(|text| Filter::parse(text, &Limits::default()).ok())
                .collect()
        };
        Ok(Self(
            texts
                .iter()
                .map(|groups| groups.iter().map(parse).collect())
                .collect(),
        ))
    }

    fn encode(&self) -> serde_json::Result<String> {
        let mut texts: Vec<Vec<Vec<&str>>> = Vec::new();
        for groups in &self.0 {
            texts.push(
                groups
                    .iter()
                    .map(|group| group.iter().map(Filter::as_str).collect())
                    .collect(),
            );
        }
        serde_json::to_string(&texts)
    }

    pub(super) fn push(&mut self, mut groups: Generation) {
        while groups.last().is_some_and(Vec::is_empty) {
            groups.pop();
        }
        if self.0.last() != Some(&groups) {
            self.0.push(groups);
        }
        if self.0.len() > GENERATIONS_MAX {
            self.0.remove(0);
        }
    }

    /// Returns the filters that an edit adds to each connection. Runs before [`Self::push`].
    pub(super) fn added_filters(&self, groups: &[Vec<Filter>]) -> Generation {
        let mut added = groups.to_vec();
        for (index, group) in added.iter_mut().enumerate() {
            group.retain(|filter| {
                self.0.last().is_some_and(|last| {
                    last.get(index)
                        .is_none_or(|previous_filters| !previous_filters.contains(filter))
                })
            });
        }
        added
    }

    /// Returns the number of remote sessions that may hold messages.
    pub(super) fn connections(&self) -> usize {
        self.0.iter().map(Vec::len).max().unwrap_or_default()
    }

    /// Returns the filters that the session of a connection may have.
    pub(super) fn filters(&self, connection_index: usize) -> BTreeSet<&Filter> {
        self.0
            .iter()
            .filter_map(|groups| groups.get(connection_index))
            .flatten()
            .collect()
    }

    /// Returns whether another connection publishes its own copy of the message.
    ///
    /// A topic belongs to the connection that has subscribed to it for the longest time, because a
    /// newer subscription lacks the messages that the broker queued before it.
    pub(super) fn is_duplicate(
        &self,
        connection_index: usize,
        topic: &str,
        rejected_filters: &[Filter],
    ) -> bool {
        let connection_count = self.connections();
        if connection_count < 2 {
            return false;
        }

        // Counts the consecutive generations before `end` in which a connection matches the topic.
        let matching_generations = |index: usize, end: usize| {
            let newest_first = self.0.iter().take(end).rev();
            newest_first
                .take_while(|groups| {
                    let mut filters = groups.get(index).into_iter().flatten();
                    filters
                        .any(|filter| filter.matches(topic) && !rejected_filters.contains(filter))
                })
                .count()
        };
        let owner_at = |end: usize| {
            (0..connection_count)
                .filter(|index| matching_generations(*index, end) > 0)
                .min_by_key(|index| Reverse(matching_generations(*index, end)))
        };

        let generation_count = self.0.len();
        let owner = owner_at(generation_count);
        if owner.is_none_or(|index| index == connection_index) {
            return false;
        }
        if matching_generations(connection_index, generation_count) > 0 {
            return true;
        }

        // The backlog of a removed filter has a copy only if the topic had the same owner then.
        let mut subscribed_generations = (1..generation_count)
            .filter(|end| matching_generations(connection_index, *end) > 0)
            .peekable();
        subscribed_generations.peek().is_some()
            && subscribed_generations.all(|end| owner_at(end) == owner)
    }
}

/// Retries until the history ends with `groups`.
pub(super) async fn store_filters(queue: &Queue, key: &str, groups: Generation) {
    loop {
        match append(queue, key, groups.clone()).await {
            Ok(true) => return,
            Ok(false) => {},
            Err(error) => queue
                .stats
                .record_error(&format!("cannot store the `in` filters: {error}")),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Replaces a damaged history.
async fn append(queue: &Queue, key: &str, groups: Generation) -> Result<bool, String> {
    let stored = queue.host.shared_value(key).await?;
    let mut history = FilterHistory::decode(stored.as_deref()).unwrap_or_default();
    history.push(groups);

    let text = history.encode().map_err(|error| error.to_string())?;
    if stored.as_ref() == Some(&text) {
        return Ok(true);
    }
    queue.host.swap_shared_value(key, stored, text).await
}

/// Waits until the history is available, because a connect without it can lose queued messages.
pub(super) async fn load_filters(queue: &Queue, key: &str) -> FilterHistory {
    const FAILURE: &str = "cannot read the previous `in` filters";

    let mut failures = 0;
    let stored = loop {
        match queue.host.shared_value(key).await {
            Ok(stored) => break stored,
            Err(_) if failures < QUIET_FAILURES_MAX => failures += 1,
            Err(error) => {
                queue.stats.set_receiving(Some(false));
                queue
                    .stats
                    .record_failure(Direction::In, &format!("{FAILURE}: {error}"));
            },
        }
        sleep(RETRY_DELAY).await;
    };
    FilterHistory::decode(stored.as_deref()).unwrap_or_else(|error| {
        queue.stats.record_error(&format!("{FAILURE}: {error}"));
        FilterHistory::default()
    })
}
