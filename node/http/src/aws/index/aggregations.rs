//! Fleet index aggregations: counts and statistics of a field.

use axum::response::Response;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use umbel_core::{
    access::{Area, Verb},
    index::Tally,
};

use super::{filter, read_only_response};
use crate::aws::{
    call::Call,
    error::{AwsError, Exception},
    routes::{Route, routes},
    wire::parse_body,
};

/// Default aggregation field.
const FIELD_DEFAULT: &str = "registry.version";
const PERCENTS_DEFAULT: [f64; 7] = [1.0, 5.0, 25.0, 50.0, 75.0, 95.0, 99.0];
const BUCKETS_DEFAULT: usize = 10;

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        POST "/indices/statistics" => statistics, InHandler, ("index", "read");
        POST "/indices/cardinality" => cardinality, InHandler, ("index", "read");
        POST "/indices/percentiles" => percentiles, InHandler, ("index", "read");
        POST "/indices/buckets" => buckets, InHandler, ("index", "read");
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AggregationRequest {
    index_name: Option<String>,
    query_string: String,
    aggregation_field: Option<String>,
    percents: Option<Vec<f64>>,
    buckets_aggregation_type: Buckets,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Buckets {
    terms_aggregation: Terms,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Terms {
    max_buckets: Option<usize>,
}

/// `GetStatistics`. Returns only the count for a non-numeric field.
async fn statistics(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let tally = count_field_values(&call, &parse_body(&body)?).await?;
    ensure_complete(&tally)?;
    let count = tally.count - tally.without;
    let Some(values) = numbers(&tally).filter(|values| !values.is_empty()) else {
        return Ok(read_only_response(
            json!({ "statistics": { "count": count } }),
        ));
    };

    let total_devices = values
        .iter()
        .map(|(_, device_count)| device_count)
        .sum::<f64>();
    let sum = values
        .iter()
        .map(|(value, device_count)| value * device_count);
    let sum = sum.sum::<f64>();
    let sum_of_squares = values
        .iter()
        .map(|(value, device_count)| value * value * device_count);
    let sum_of_squares = sum_of_squares.sum::<f64>();
    let average = sum / total_devices;
    let variance = (sum_of_squares / total_devices - average * average).max(0.0);

    Ok(read_only_response(json!({ "statistics": {
        "count": count,
        "average": average,
        "sum": sum,
        "minimum": values.first().map(|(value, _)| value),
        "maximum": values.last().map(|(value, _)| value),
        "sumOfSquares": sum_of_squares,
        "variance": variance,
        "stdDeviation": variance.sqrt(),
    } })))
}

/// `GetCardinality`: how many different values there are.
async fn cardinality(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let tally = count_field_values(&call, &parse_body(&body)?).await?;
    ensure_complete(&tally)?;
    Ok(read_only_response(
        json!({ "cardinality": tally.values.len() }),
    ))
}

/// `GetPercentiles`.
async fn percentiles(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let request: AggregationRequest = parse_body(&body)?;
    let tally = count_field_values(&call, &request).await?;
    ensure_complete(&tally)?;
    let values = numbers(&tally).ok_or_else(|| {
        let message = "percentiles need numbers, but this field also has other values";
        AwsError::new(Exception::InvalidAggregation, message)
    })?;

    let total_devices = values
        .iter()
        .map(|(_, device_count)| device_count)
        .sum::<f64>();
    let mut percentiles = Vec::new();
    for percent in request.percents.as_deref().unwrap_or(&PERCENTS_DEFAULT) {
        if !(0.0..=100.0).contains(percent) {
            return Err(AwsError::invalid("percents must be numbers from 0 to 100"));
        }
        let mut cumulative = 0.0;
        let value = values.iter().find(|(_, device_count)| {
            cumulative += device_count;
            cumulative >= total_devices * percent / 100.0
        });
        percentiles.extend(value.map(|(value, _)| json!({ "percent": percent, "value": value })));
    }

    Ok(read_only_response(json!({ "percentiles": percentiles })))
}

/// `GetBucketsAggregation`: counts things per value, most frequent first.
async fn buckets(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let request: AggregationRequest = parse_body(&body)?;
    let limit = request
        .buckets_aggregation_type
        .terms_aggregation
        .max_buckets;
    let limit = limit.unwrap_or(BUCKETS_DEFAULT);
    if !(1..=Tally::VALUES_MAX).contains(&limit) {
        let message = format!(
            "maxBuckets must be a number from 1 to {}",
            Tally::VALUES_MAX
        );
        return Err(AwsError::invalid(message));
    }

    let tally = count_field_values(&call, &request).await?;
    let ranked = tally.ranked().into_iter().take(limit);
    let ranked = ranked.map(|(value, count)| json!({ "keyValue": value, "count": count }));
    let buckets: Vec<_> = ranked.collect();
    Ok(read_only_response(
        json!({ "totalCount": tally.count, "buckets": buckets }),
    ))
}

async fn count_field_values(call: &Call, request: &AggregationRequest) -> Result<Tally, AwsError> {
    let scope = call.authorize(Verb::Read, Area::Devices)?;
    let catalog = &call.services.catalog;
    let filter = filter(call, request.index_name.as_deref(), &request.query_string)?;
    let field = request
        .aggregation_field
        .as_deref()
        .unwrap_or(FIELD_DEFAULT);
    let grouping = catalog
        .parse_grouping_field(field)
        .map_err(|reason| AwsError::new(Exception::InvalidAggregation, reason))?;
    let filter = call.grantor().limit_grouping(filter, &grouping)?;

    let response = call
        .services
        .devices
        .count_devices(&scope, filter, Some(field.to_owned()))
        .await?;
    if response.missing.is_empty() {
        return Ok(response.tally);
    }
    // The AWS API cannot express a partial result.
    let reason = "some shards have no leader, so their things cannot be counted: retry later";
    Err(AwsError::new(Exception::ServiceUnavailable, reason))
}

/// Rejects an aggregation whose values were truncated.
fn ensure_complete(tally: &Tally) -> Result<(), AwsError> {
    if tally.others == 0 {
        return Ok(());
    }
    let message = format!("this field has more than {} values", Tally::VALUES_MAX);
    Err(AwsError::new(Exception::InvalidAggregation, message))
}

/// Returns the sorted values with the count of things for each, if all values are numbers.
fn numbers(tally: &Tally) -> Option<Vec<(f64, f64)>> {
    let values = tally.values.iter().map(|(value, device_count)| {
        let value = value.parse().ok().filter(|value: &f64| value.is_finite())?;
        let device_count = u32::try_from(*device_count).unwrap_or(u32::MAX);
        Some((value, f64::from(device_count)))
    });
    let mut values: Vec<_> = values.collect::<Option<_>>()?;
    values.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    Some(values)
}
