//! Time series of a metric, and metric listings.

use axum::{
    Extension, Json,
    extract::State,
    response::{IntoResponse, Response},
};
use umbel_history::{Bucket, Query, QueryResult, Target, TimeRange};
use umbel_services::{
    access::{Principal, Scope},
    history::{Gaps, HistoryReader, targets},
};

use super::{
    fleet::{DeletedParams, TargetPager},
    input::{self, Cursor, SAMPLES_MAX, StepParams, TimeRangeParams},
    model::{Metric, Metrics, Point, Series},
    steps::Run,
    targets::{DevicePager, Subject, check_count},
    time_range::{DAY, HOUR, SECOND},
};
use crate::{
    api::{
        Context,
        devices::filter::{DeviceFilterParams, DeviceQueryParams, parse_device_filter},
        input::{DevicePath, Parameters},
        openapi::problems::{CommonErrors, DeviceErrors},
    },
    limits::PAGE_MAX,
    problem::Problem,
};

/// Selects a metric.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "describes what `input::metric` reads")]
struct MetricParams {
    /// The metric name.
    #[param(min_length = 1, max_length = 128, example = "temperature")]
    metric: String,
}

/// Get the history of one metric of a device.
///
/// The default range is the last 24 hours. Without `step`, the response has single samples, about 10,000 per page. Where the
/// samples have expired, steps use hourly values.
///
/// History remains after a device is deleted. A caller with a device scope cannot see the history of an earlier device with the
/// same ID.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/history",
    permission = Device(Devices, Read),
    end_user,
    operation_id = "getDeviceHistory",
    tag = "history",
    params(DevicePath, MetricParams, TimeRangeParams, StepParams, Cursor),
    responses((status = 200, description = "The time series", body = Series), DeviceErrors)
)]
pub(super) async fn of_device(
    State(context): State<Context>,
    subject: Subject,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let services = &context.services;
    let metric = input::metric(&parameters)?;
    let range = input::range(&parameters, services.clock.shared(), DAY)?;
    let step = input::step(&parameters, range, "raw")?;
    let range = subject.limit(range);
    let after = parameters.parse_cursor(input::position)?;

    let devices = vec![subject.target.clone()];
    let metrics = vec![metric.clone()];
    let mut reader = HistoryReader::new(services);
    let mut result = QueryResult::default();
    let range = if let Some(step) = step {
        let (range, segments) = input::split_into_steps(&parameters, range, step)?;
        let segments = subject.limit_segments(segments);
        query_segments(&mut reader, &mut result, &devices, &metrics, &segments).await?;
        range
    } else {
        let query = Query::Samples {
            devices,
            metrics,
            range,
            after,
            limit: SAMPLES_MAX,
        };
        result = reader.query(query).await?;
        range
    };

    let samples = result.samples.iter().map(Point::from);
    let points: Vec<_> = samples.chain(result.buckets.iter().map(point)).collect();
    let has_history = !points.is_empty() || after.is_some();
    subject
        .ensure_exists(services, has_history, &reader.gaps)
        .await?;

    let next = result.truncated_at.map(input::key);
    Ok(parameters.page(next.as_deref(), |next| Series {
        metric,
        from: range.from.into(),
        to: range.to.into(),
        step_seconds: step.map(|step| step / SECOND),
        devices: None,
        points,
        next,
        gaps: reader.gaps,
    }))
}

/// Get the history of a metric across devices.
///
/// Aggregates all samples of the devices that currently match a filter, such as a site or a query. The default is the last 24
/// hours in at most 500 steps. An unregistered ID with values counts as a device without attributes.
#[umbel_macros::route(
    get,
    path = "/api/v1/history",
    permission = Scoped(Devices, Read),
    operation_id = "getFleetHistory",
    tag = "history",
    params(MetricParams, DeviceFilterParams, DeviceQueryParams, DeletedParams, TimeRangeParams, StepParams),
    responses((status = 200, description = "The time series", body = Series), CommonErrors)
)]
pub(super) async fn of_fleet(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let services = &context.services;
    let filter = parse_device_filter(&parameters, services, &principal)?;
    let metric = input::metric(&parameters)?;
    let range = input::range(&parameters, services.clock.shared(), DAY)?;
    let step = input::aggregate_step(&parameters, range)?;
    let (range, segments) = input::split_into_steps(&parameters, range, step)?;

    let registry = DevicePager::bounded(services, filter, &scope).await?;
    let mut pager = TargetPager::new(registry, &scope).with_deleted(&parameters, range)?;
    let mut reader = HistoryReader::new(services);
    let mut result = QueryResult::default();
    let mut device_count = 0;
    while let Some(devices) = pager.next(services, &scope, &mut reader.gaps).await? {
        device_count += devices.len();
        check_count(pager.selected_count)?;
        let metrics = [metric.clone()];
        query_segments(&mut reader, &mut result, &devices, &metrics, &segments).await?;
    }

    let series = Series {
        metric,
        from: range.from.into(),
        to: range.to.into(),
        step_seconds: Some(step / SECOND),
        devices: Some(device_count),
        points: result.buckets.iter().map(point).collect(),
        next: None,
        gaps: reader.gaps,
    };
    Ok(Json(series).into_response())
}

/// List the metrics in the history of a device.
///
/// The default range is the last 7 days.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/history/metrics",
    permission = Device(Devices, Read),
    end_user,
    operation_id = "listDeviceHistoryMetrics",
    tag = "history",
    params(DevicePath, TimeRangeParams),
    responses((status = 200, description = "The metric names", body = Metrics), DeviceErrors)
)]
pub(super) async fn metrics_of_device(
    State(context): State<Context>,
    subject: Subject,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let services = &context.services;
    let range = input::range(&parameters, services.clock.shared(), 7 * DAY)?;
    let range = subject.limit(input::aligned(range, HOUR));
    let metrics = metrics(&context, vec![subject.target.clone()], range).await?;
    let has_history = !metrics.items.is_empty();
    subject
        .ensure_exists(services, has_history, &metrics.gaps)
        .await?;
    Ok(Json(metrics).into_response())
}

/// List the metrics in the history of several devices.
///
/// Covers the first 1,000 devices that match the filter. The default range is the last 24 hours.
#[umbel_macros::route(
    get,
    path = "/api/v1/history/metrics",
    permission = Scoped(Devices, Read),
    operation_id = "listFleetHistoryMetrics",
    tag = "history",
    params(DeviceFilterParams, DeviceQueryParams, TimeRangeParams),
    responses((status = 200, description = "The metric names", body = Metrics), CommonErrors)
)]
pub(super) async fn metrics_of_fleet(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let services = &context.services;
    let filter = parse_device_filter(&parameters, services, &principal)?;
    let range = input::range(&parameters, services.clock.shared(), DAY)?;

    let first_page = DevicePager::new(filter.clone(), None)
        .next(services, &scope)
        .await?;
    let mut devices = targets(&first_page.unwrap_or_default(), &scope);
    let mut gaps = Gaps::default();
    // Unregistered IDs must not displace registered devices.
    if devices.len() < PAGE_MAX {
        let mut pager = TargetPager::new(DevicePager::new(filter, None), &scope);
        devices.extend(
            pager
                .next(services, &scope, &mut gaps)
                .await?
                .unwrap_or_default(),
        );
        devices.sort_by(|a, b| a.device.cmp(&b.device));
        devices.dedup_by(|a, b| a.device == b.device);
    }

    let mut response = metrics(&context, devices, input::aligned(range, HOUR)).await?;
    response.gaps.missing_nodes.extend(gaps.missing_nodes);
    Ok(Json(response).into_response())
}

async fn metrics(
    context: &Context,
    devices: Vec<Target>,
    range: TimeRange,
) -> Result<Metrics, Problem> {
    let mut reader = HistoryReader::new(&context.services);
    let mut units = crate::api::catalog::read(context, umbel_core::catalog::Catalog::units);
    let query = aggregate_query(devices, Vec::new(), range, input::length_ms(range));
    let buckets = reader.query(query).await?.buckets.into_iter();

    let items = buckets.map(|bucket| Metric {
        name: bucket.metric.as_ref().to_owned(),
        unit: units.remove(bucket.metric.as_ref()).flatten(),
        aggregate: bucket.summary.into(),
    });
    Ok(Metrics {
        items: items.collect(),
        gaps: reader.gaps,
    })
}

/// Adds the buckets of all devices together to `result`.
pub(super) async fn query_segments(
    reader: &mut HistoryReader<'_>,
    result: &mut QueryResult,
    devices: &[Target],
    metrics: &[String],
    segments: &[Run],
) -> Result<(), Problem> {
    for (range, step) in segments {
        let query = aggregate_query(devices.to_vec(), metrics.to_vec(), *range, *step);
        result.merge(reader.query(query.clone()).await?, &query);
    }
    Ok(())
}

const fn aggregate_query(
    devices: Vec<Target>,
    metrics: Vec<String>,
    range: TimeRange,
    step: u64,
) -> Query {
    Query::Series {
        devices,
        metrics,
        range,
        step,
        by_device: false,
    }
}

fn point(bucket: &Bucket) -> Point {
    Point {
        at: bucket.at.into(),
        aggregate: bucket.summary.into(),
        value: None,
        received_at: None,
    }
}
