//! Corrects aggregates for the reports that both backends have, after a retry across a switch.
//!
//! The writer cannot prevent the copy, because the node with the original is restarting.

use umbel_actors::ports::BoxFuture;
use umbel_core::time::Timestamp;
use umbel_history::{Bucket, Query, QueryResult, Sample, TimeRange};

const PAGE: u32 = 10_000;
/// Steps that narrow the overlap before raw samples are read. Whole hours can use the roll-ups.
const NARROWING_STEPS: [u64; 2] = [3_600_000, 60_000];

/// The results of the embedded stores and of ClickHouse, or `None` if a query has failed.
type BothResults<'a> = BoxFuture<'a, Option<[QueryResult; 2]>>;

/// Subtracts the copies from the buckets of `clickhouse_result`, which must then be merged with `embedded`.
/// Also removes the raw copies whose original is on another page.
/// For buckets, reads nothing unless both have the same bucket. Cancellation keeps the corrections so far.
pub(super) async fn subtract_copies<'a>(
    query: &Query,
    embedded: &QueryResult,
    clickhouse_result: &mut QueryResult,
    read_both: &(dyn Fn(Query) -> BothResults<'a> + Sync),
) -> Option<()> {
    if matches!(query, Query::Samples { .. }) {
        let boundary_samples =
            boundary_originals(query, embedded, clickhouse_result, read_both).await?;
        clickhouse_result
            .samples
            .retain(|sample| !boundary_samples.has_sample(sample));
        return Some(());
    }

    let Query::Series {
        devices,
        metrics,
        range,
        step,
        by_device,
    } = query
    else {
        return None;
    };
    // A query for all metrics of a fleet in one step only lists their names.
    if metrics.is_empty()
        && devices.len() > 1
        && !*by_device
        && range.to.millis() <= range.from.millis().saturating_add(*step)
    {
        return None;
    }

    let mut window = shared_range(embedded, clickhouse_result, *step, range.to)?;
    for finer_step in NARROWING_STEPS {
        let narrowing_query = Query::Series {
            devices: devices.clone(),
            metrics: metrics.clone(),
            range: window,
            step: finer_step,
            by_device: false,
        };
        if finer_step < *step
            && let Some([first, second]) = read_both(narrowing_query).await
        {
            window = shared_range(&first, &second, finer_step, window.to)?;
        }
    }

    let mut after = None;
    loop {
        let page_query = Query::Samples {
            devices: devices.clone(),
            metrics: metrics.clone(),
            range: window,
            after,
            limit: PAGE,
        };
        let [originals, candidates] = read_both(page_query.clone()).await?;
        let boundary_samples =
            boundary_originals(&page_query, &originals, &candidates, read_both).await?;
        after = originals
            .truncated_at
            .into_iter()
            .chain(candidates.truncated_at)
            .min();
        for sample in &candidates.samples {
            let is_on_page = after.is_none_or(|cutoff| sample.position <= cutoff);
            if is_on_page && (originals.has_sample(sample) || boundary_samples.has_sample(sample)) {
                subtract_sample(clickhouse_result, sample, range.from, *step, *by_device);
            }
        }
        if after.is_none() {
            return Some(());
        }
    }
}

/// Reads the embedded samples at both ends of a page, because a page can end between two copies.
async fn boundary_originals<'a>(
    page_query: &Query,
    embedded: &QueryResult,
    clickhouse_result: &QueryResult,
    read_both: &(dyn Fn(Query) -> BothResults<'a> + Sync),
) -> Option<QueryResult> {
    let Query::Samples {
        devices,
        metrics,
        after,
        ..
    } = page_query
    else {
        return None;
    };

    let mut originals = QueryResult::default();
    for boundary in [*after, embedded.truncated_at] {
        let Some(boundary) = boundary else { continue };
        if !clickhouse_result.samples.iter().any(|sample| {
            (sample.position.device, sample.position.at) == (boundary.device, boundary.at)
        }) {
            continue;
        }

        let point_query = Query::Samples {
            devices: devices
                .get(boundary.device as usize)
                .cloned()
                .into_iter()
                .collect(),
            metrics: metrics.clone(),
            range: TimeRange {
                from: boundary.at,
                to: Timestamp::from_millis(boundary.at.millis().saturating_add(1)),
            },
            after: None,
            limit: PAGE,
        };
        let [embedded_result, _] = read_both(point_query).await?;
        for mut sample in embedded_result.samples {
            sample.position.device = boundary.device;
            originals.samples.push(sample);
        }
    }
    Some(originals)
}

/// The extremes stay valid, because the original has the same value.
fn subtract_sample(
    result: &mut QueryResult,
    sample: &Sample,
    from: Timestamp,
    step_ms: u64,
    by_device: bool,
) {
    let device = if by_device { sample.position.device } else { 0 };
    let at_ms = sample.position.at.millis();
    let bucket_start =
        Timestamp::from_millis(at_ms - at_ms.saturating_sub(from.millis()) % step_ms.max(1));
    let bucket_index = result
        .buckets
        .binary_search_by_key(&(device, bucket_start, &*sample.metric), sort_key);
    if let Some(bucket) = bucket_index
        .ok()
        .and_then(|index| result.buckets.get_mut(index))
        && bucket.summary.count > 0
    {
        bucket.summary.count -= 1;
        bucket.summary.sum -= sample.value;
    }
}

fn sort_key(bucket: &Bucket) -> (u32, Timestamp, &str) {
    (bucket.device, bucket.at, &bucket.metric)
}

/// Returns the range that covers all buckets which both results have.
fn shared_range(
    first: &QueryResult,
    second: &QueryResult,
    step_ms: u64,
    end: Timestamp,
) -> Option<TimeRange> {
    let bucket_starts = first
        .buckets
        .iter()
        .filter(|bucket| {
            second
                .buckets
                .binary_search_by_key(&sort_key(bucket), sort_key)
                .is_ok()
        })
        .map(|bucket| bucket.at);
    let last_bucket_start = bucket_starts.clone().max()?;
    Some(TimeRange {
        from: bucket_starts.min()?,
        to: Timestamp::from_millis(last_bucket_start.millis().saturating_add(step_ms)).min(end),
    })
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use umbel_history::{Position, Summary};

    use super::*;

    /// Evaluates a query over samples of the value 2 at the given times. A page has one sample.
    fn evaluate(times: &[u64], query: &Query) -> QueryResult {
        let mut merged = QueryResult::default();
        for time in times {
            let at = Timestamp::from_millis(*time);
            let position = Position {
                device: 0,
                at,
                // Each store has other arrival times, as after a resend.
                received: Timestamp::from_millis(time + times[0]),
            };
            let mut partial = QueryResult::default();
            match query {
                Query::Series { range, step, .. } if (range.from..range.to).contains(&at) => {
                    partial.buckets.push(Bucket {
                        device: 0,
                        at: Timestamp::from_millis(time - time % step),
                        metric: "t".into(),
                        summary: Summary::from_sample(2.0),
                    });
                },
                Query::Samples { range, after, .. }
                    if (range.from..range.to).contains(&at) && Some(position) > *after =>
                {
                    partial.truncated_at = Some(position);
                    partial.samples.push(Sample {
                        position,
                        metric: "t".into(),
                        value: 2.0,
                    });
                },
                Query::Samples { .. }
                | Query::Series { .. }
                | Query::Timeline { .. }
                | Query::FirstChanges { .. }
                | Query::Outages { .. }
                | Query::Devices { .. } => {},
            }
            merged.merge(partial, query);
        }
        merged
    }

    #[tokio::test]
    async fn a_raw_page_can_end_between_two_copies() {
        // The copy in ClickHouse arrives after the embedded one, and then before it.
        for stores in [[[5, 10, 20], [10, 20, 30]], [[10, 20, 30], [5, 10, 20]]] {
            let read_both = |part: Query| -> BothResults<'static> {
                Box::pin(ready(Some(stores.map(|times| evaluate(&times, &part)))))
            };
            let mut listed = Vec::new();
            let mut after = None;
            loop {
                let query = Query::Samples {
                    devices: Vec::new(),
                    metrics: Vec::new(),
                    range: TimeRange {
                        from: Timestamp::default(),
                        to: Timestamp::from_millis(100),
                    },
                    after,
                    limit: 1,
                };
                let [mut page, remote] = stores.map(|times| evaluate(&times, &query));
                let mut remote = remote.without_copies_in(&page);
                subtract_copies(&query, &page, &mut remote, &read_both)
                    .await
                    .unwrap();
                page.merge(remote, &query);

                listed.extend(
                    page.samples
                        .iter()
                        .map(|sample| sample.position.at.millis()),
                );
                after = page.truncated_at;
                if after.is_none() {
                    break;
                }
            }
            assert_eq!(listed, [5, 10, 20, 30]);
        }
    }

    #[tokio::test]
    async fn a_report_in_both_backends_counts_once_in_aggregates() {
        let stores = [
            [5, 4_000_000, 4_000_001, 4_000_002],
            [4_000_001, 4_000_002, 4_000_003, 9_000_000],
        ];
        let query = Query::Series {
            devices: Vec::new(),
            metrics: vec!["t".to_owned()],
            range: TimeRange {
                from: Timestamp::default(),
                to: Timestamp::from_millis(86_400_000),
            },
            step: 86_400_000,
            by_device: false,
        };
        let [mut embedded, mut remote] = stores.map(|times| evaluate(&times, &query));

        let read_both = |part: Query| -> BothResults<'static> {
            Box::pin(ready(Some(stores.map(|times| evaluate(&times, &part)))))
        };
        subtract_copies(&query, &embedded, &mut remote, &read_both)
            .await
            .unwrap();
        embedded.merge(remote, &query);

        let expected = Summary {
            count: 6,
            sum: 12.0,
            ..Summary::from_sample(2.0)
        };
        assert_eq!(embedded.buckets[0].summary, expected);
    }
}
