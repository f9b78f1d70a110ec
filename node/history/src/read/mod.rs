//! Query execution over the head and the files. Readers open their own connections and block the
//! writer only while they copy from the head.

pub(crate) mod devices;
pub(crate) mod events;
mod samples;
mod scan;
pub(crate) mod series;

use std::{borrow::Cow, collections::BTreeMap};

use umbel_core::streams::unwrapped_name;

use crate::{
    query::{Query, QueryResult},
    store::Shared,
};

pub(crate) fn execute_query(shared: &Shared, query: &Query) -> QueryResult {
    // The querying node's copy of the erasure log can be older than this node's.
    let mut query = query.clone();
    query.exclude_erased(&shared.erasures.read());

    match &query {
        Query::Samples {
            devices,
            metrics,
            range,
            after,
            limit,
        } => samples::page(shared, devices, metrics, *range, *after, *limit),
        Query::Series {
            devices,
            metrics,
            range,
            step,
            by_device,
        } => series::buckets(shared, devices, metrics, *range, *step, *by_device),
        Query::Timeline {
            device,
            kinds,
            range,
            until,
            limit,
        } => events::timeline(shared, device, kinds, *range, *until, *limit),
        Query::FirstChanges { devices, after } => events::first_changes(shared, devices, *after),
        Query::Outages {
            devices,
            range,
            step,
        } => events::outages(shared, devices, *range, *step),
        Query::Devices {
            range,
            after,
            limit,
        } => devices::page(shared, *range, after.as_deref(), *limit),
    }
}

/// Maps the [unwrapped names](unwrapped_name) of a query's metrics to the names in the query.
fn aliases(metrics: &[String]) -> BTreeMap<Cow<'_, str>, &str> {
    metrics
        .iter()
        .filter_map(|name| Some((unwrapped_name(name)?, name.as_str())))
        .collect()
}

/// Returns whether the query selects `metric`. An empty list selects all metrics.
fn is_wanted(metrics: &[String], metric: &str) -> bool {
    metrics.is_empty() || metrics.iter().any(|name| name == metric)
}
