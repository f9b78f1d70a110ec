//! Heartbeat history. Heartbeat metrics are ordinary samples, identified by an extra marker metric.

use std::collections::BTreeMap;

use axum::{
    Json,
    extract::State,
    response::{IntoResponse, Response},
};
use umbel_core::{time::Timestamp, zone::Zone};
use umbel_history::{Bucket, Query, QueryResult, Sample};
use umbel_services::history::{HEARTBEAT, HistoryReader};

use super::{
    health,
    input::{self, Cursor, SAMPLES_MAX, TimeRangeParams},
    model::{HeartbeatDay, HeartbeatDays, PastHeartbeat, PastHeartbeats},
    series::query_segments,
    targets::Subject,
    time_range::DAY,
};
use crate::{
    api::{
        Context,
        input::{DevicePath, Parameters},
        openapi::problems::DeviceErrors,
    },
    problem::Problem,
};

/// List the heartbeats of a device with their metrics, status and errors.
///
/// Oldest first. The default range is the last 24 hours.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/heartbeats",
    permission = Device(Devices, Read),
    operation_id = "listHeartbeats",
    tag = "history",
    params(DevicePath, TimeRangeParams, Cursor),
    responses(
        (status = 200, description = "A page of heartbeats", body = PastHeartbeats,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        DeviceErrors
    )
)]
pub(super) async fn list(
    State(context): State<Context>,
    subject: Subject,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let services = &context.services;
    let query = Query::Samples {
        devices: vec![subject.target.clone()],
        metrics: Vec::new(),
        range: input::range(&parameters, services.clock.shared(), DAY)?,
        after: parameters.parse_cursor(input::position)?,
        limit: SAMPLES_MAX,
    };
    let mut reader = HistoryReader::new(services);
    let result = reader.query(query).await?;

    let has_history = !result.samples.is_empty() || parameters.first_value("cursor").is_some();
    subject
        .ensure_exists(services, has_history, &reader.gaps)
        .await?;

    let samples = &result.samples;
    let reports = samples.chunk_by(|a, b| a.position == b.position);
    let (times, metrics): (Vec<_>, Vec<_>) = reports.filter_map(heartbeat).unzip();
    let health = health::at_heartbeats(&mut reader, &subject.target, &times).await?;
    let items = times.into_iter().zip(metrics).zip(health);
    let items = items.map(|((at, metrics), health)| PastHeartbeat {
        at: at.into(),
        metrics,
        status: health.status,
        errors: health.errors,
    });

    let next = result.truncated_at.map(input::key);
    Ok(parameters.page(next.as_deref(), |next| PastHeartbeats {
        items: items.collect(),
        next,
        gaps: reader.gaps,
    }))
}

/// Get daily heartbeat statistics of a device.
///
/// Each day has the number of heartbeats and the average, minimum and maximum of each metric. The default range is the last 30
/// days.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/heartbeats/daily",
    permission = Device(Devices, Read),
    operation_id = "listHeartbeatDays",
    tag = "history",
    params(DevicePath, TimeRangeParams),
    responses((status = 200, description = "The days with heartbeats", body = HeartbeatDays), DeviceErrors)
)]
pub(super) async fn daily(
    State(context): State<Context>,
    subject: Subject,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let services = &context.services;
    let range = input::range(&parameters, services.clock.shared(), 30 * DAY)?;
    let zone = input::zone(&parameters)?;
    let segments = match zone {
        Some(_) => input::split_into_steps(&parameters, range, DAY)?.1,
        None => vec![(input::aligned(range, DAY), DAY)],
    };

    let mut reader = HistoryReader::new(services);
    let mut result = QueryResult::default();
    query_segments(
        &mut reader,
        &mut result,
        std::slice::from_ref(&subject.target),
        &[],
        &segments,
    )
    .await?;
    let buckets = result.buckets;
    let zone = zone.unwrap_or_default();

    let has_history = !buckets.is_empty();
    subject
        .ensure_exists(services, has_history, &reader.gaps)
        .await?;

    let days = buckets.chunk_by(|a, b| a.at == b.at);
    let days = HeartbeatDays {
        items: days.filter_map(|buckets| day(buckets, &zone)).collect(),
        gaps: reader.gaps,
    };
    Ok(Json(days).into_response())
}

/// The time and the metrics of a report, if it is a heartbeat.
fn heartbeat(report: &[Sample]) -> Option<(Timestamp, BTreeMap<String, f64>)> {
    let samples = report.iter();
    let mut metrics: BTreeMap<_, _> = samples
        .map(|sample| (sample.metric.as_ref().to_owned(), sample.value))
        .collect();
    metrics.remove(HEARTBEAT)?;
    Some((report.first()?.position.at, metrics))
}

fn day(buckets: &[Bucket], zone: &Zone) -> Option<HeartbeatDay> {
    let to_entry = |bucket: &Bucket| (bucket.metric.as_ref().to_owned(), bucket.summary.into());
    let mut day = HeartbeatDay {
        date: zone
            .local(buckets.first()?.at)
            .rfc3339()
            .split('T')
            .next()?
            .to_owned(),
        heartbeats: 0,
        metrics: buckets.iter().map(to_entry).collect(),
    };
    day.heartbeats = day.metrics.remove(HEARTBEAT)?.count;
    Some(day)
}
