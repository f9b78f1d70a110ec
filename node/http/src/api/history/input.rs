//! Parses the time, step and metric parameters of history queries.

use umbel_core::{
    streams::{METRIC_BYTES_MAX, is_metric_name},
    time::Timestamp,
    zone::Zone,
};
use umbel_history::{Position, TimeRange};

use super::{
    steps::{self, Run},
    time_range::{self, DAY, HOUR, MINUTE, SECOND, TIME_FORMATS_HINT},
};
use crate::{api::input::Parameters, problem::Problem};

/// Maximum number of steps per series.
const STEPS_MAX: u64 = 10_000;
/// Maximum number of steps for `auto`: about the width of a chart in points.
const AUTO_STEPS_MAX: u64 = 500;
/// Step sizes for `auto`. Larger steps are whole days.
const AUTO_STEPS: [u64; 13] = [
    SECOND,
    5 * SECOND,
    10 * SECOND,
    30 * SECOND,
    MINUTE,
    2 * MINUTE,
    5 * MINUTE,
    10 * MINUTE,
    15 * MINUTE,
    HOUR,
    3 * HOUR,
    6 * HOUR,
    12 * HOUR,
];
/// Extends the default `to`, to include samples from a clock that is slightly ahead.
const CLOCK_SKEW_MILLIS: u64 = 2 * SECOND;
/// Approximate number of samples per page.
pub(super) const SAMPLES_MAX: u32 = 10_000;

/// A time range.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TimeRangeParams {
    /// The start: RFC 3339, a date, a local date and time, `now`, `-24h`, or Unix time in seconds or milliseconds.
    #[param(example = "-24h")]
    from: Option<String>,
    /// The end, exclusive. Default: now.
    #[param(example = "now")]
    to: Option<String>,
    /// The IANA time zone of times without an offset, and of days and weeks as steps. Default: UTC.
    #[param(example = "Europe/Berlin")]
    time_zone: Option<String>,
}

/// The aggregation interval.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct StepParams {
    /// The step, such as `10s`, `5m`, `1h` or `1d`. `auto` gives at most 500 steps. `raw` gives single samples, where supported.
    #[param(example = "1h")]
    step: Option<String>,
}

/// The pagination cursor.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "describes what `Parameters` reads")]
pub(super) struct Cursor {
    /// The `next` value of the previous page, unchanged.
    #[param(required = false)]
    cursor: String,
}

/// The parameter `time_zone`.
pub(super) fn zone(parameters: &Parameters) -> Result<Option<Zone>, Problem> {
    let query: TimeRangeParams = parameters.parse()?;
    let zone = query.time_zone.as_deref().map(Zone::parse).transpose();
    zone.map_err(|detail| Problem::invalid("query:time_zone", "unknown", detail))
}

pub(crate) fn time(
    parameters: &Parameters,
    name: &str,
    value: Option<&str>,
    now: Timestamp,
) -> Result<Option<Timestamp>, Problem> {
    let zone = zone(parameters)?.unwrap_or_default();
    let parsed = value.map(|text| {
        time_range::time(text, &zone, now).ok_or_else(|| {
            let detail = format!("`{name}` must be {TIME_FORMATS_HINT}");
            Problem::invalid(format!("query:{name}"), "malformed", detail)
        })
    });
    parsed.transpose()
}

/// Parses `from` and `to`. `default_length_ms` is the default range in milliseconds.
pub(super) fn range(
    parameters: &Parameters,
    now: Timestamp,
    default_length_ms: u64,
) -> Result<TimeRange, Problem> {
    let query: TimeRangeParams = parameters.parse()?;
    let to = time(parameters, "to", query.to.as_deref(), now)?;
    let end_ms = to.unwrap_or(now).millis();
    let range = TimeRange {
        from: time(parameters, "from", query.from.as_deref(), now)?
            .unwrap_or_else(|| Timestamp::from_millis(end_ms.saturating_sub(default_length_ms))),
        to: to.unwrap_or_else(|| Timestamp::from_millis(end_ms + CLOCK_SKEW_MILLIS)),
    };

    if range.from >= range.to {
        let from = range.from.rfc3339();
        let to = range.to.rfc3339();
        let detail = format!(
            "`from` ({from}) must be before `to` ({to}), which is not included; a date means its beginning"
        );
        return Err(Problem::invalid("query:from", "out-of-range", detail));
    }
    Ok(range)
}

/// Parses the step in milliseconds, or `None` for raw samples. `default` is the default.
pub(super) fn step(
    parameters: &Parameters,
    range: TimeRange,
    default: &str,
) -> Result<Option<u64>, Problem> {
    let query: StepParams = parameters.parse()?;
    let text = query.step.as_deref().unwrap_or(default).trim();
    if text.eq_ignore_ascii_case("raw") {
        return Ok(None);
    }
    if text.eq_ignore_ascii_case("auto") {
        let min_step = length_ms(range).div_ceil(AUTO_STEPS_MAX);
        let step = AUTO_STEPS.into_iter().find(|step| *step >= min_step);
        return Ok(Some(step.unwrap_or_else(|| min_step.next_multiple_of(DAY))));
    }

    let step = time_range::span(text).or_else(|| time_range::span(&format!("{text}s")));
    let step = step.filter(|step| *step > 0 && step % SECOND == 0);
    step.map(Some).ok_or_else(|| {
        let detail = "`step` must be whole seconds, like 10s, 5m, 1h or 1d, or `auto`, or `raw`";
        Problem::invalid("query:step", "malformed", detail)
    })
}

/// Parses the step and rejects `raw`.
pub(super) fn aggregate_step(parameters: &Parameters, range: TimeRange) -> Result<u64, Problem> {
    step(parameters, range, "auto")?.ok_or_else(|| {
        let detail =
            "`raw` is supported only for the history of one device and for /api/v1/history/export";
        Problem::invalid("query:step", "unknown", detail)
    })
}

pub(super) const fn length_ms(range: TimeRange) -> u64 {
    range.to.millis() - range.from.millis()
}

/// Widens a range to whole steps, counted from the Unix epoch.
pub(super) const fn aligned(range: TimeRange, step: u64) -> TimeRange {
    let from = range.from.millis();
    TimeRange {
        from: Timestamp::from_millis(from - from % step),
        to: Timestamp::from_millis(range.to.millis().next_multiple_of(step)),
    }
}

/// Divides a range into whole steps, and checks their number.
pub(super) fn split_into_steps(
    parameters: &Parameters,
    range: TimeRange,
    step: u64,
) -> Result<(TimeRange, Vec<Run>), Problem> {
    let step_count = length_ms(range) / step;
    if step_count > STEPS_MAX {
        let detail = format!(
            "the query has {step_count} steps, but the limit is {STEPS_MAX}: use a longer step or a shorter time range"
        );
        return Err(Problem::invalid("query:step", "out-of-range", detail));
    }

    let segments = match zone(parameters)? {
        Some(zone) => steps::local(&zone, range, step),
        None => vec![(aligned(range, step), step)],
    };
    let full_range = TimeRange {
        from: segments.first().map_or(range.from, |(first, _)| first.from),
        to: segments.last().map_or(range.to, |(last, _)| last.to),
    };
    Ok((full_range, segments))
}

/// Parses all `metric` parameters.
pub(super) fn metrics(parameters: &Parameters) -> Result<Vec<String>, Problem> {
    let names = parameters.all("metric").map(|name| {
        is_metric_name(name).then(|| name.to_owned()).ok_or_else(|| {
            let detail = format!(
                "a metric name must have 1 to {METRIC_BYTES_MAX} bytes and no control characters"
            );
            Problem::invalid("query:metric", "malformed", detail)
        })
    });
    names.collect()
}

/// Parses the required `metric` parameter.
pub(super) fn metric(parameters: &Parameters) -> Result<String, Problem> {
    metrics(parameters)?.pop().ok_or_else(|| {
        let detail = "`metric` is required: append /metrics to this path to list the metrics";
        Problem::invalid("query:metric", "missing", detail)
    })
}

/// Encodes a position in one device's samples as a cursor key.
pub(super) fn key(position: Position) -> String {
    format!("{}-{}", position.at.millis(), position.received.millis())
}

pub(super) fn position(key: &str) -> Option<Position> {
    let (at, received) = key.split_once('-')?;
    Some(Position {
        device: 0,
        at: Timestamp::from_millis(at.parse().ok()?),
        received: Timestamp::from_millis(received.parse().ok()?),
    })
}
