//! Parses the pacing of a rollout: stages and gates, rate, abort rules, retries and schedule.

use std::time::Duration;

use super::{
    definition::{AbortRule, Failure, Gate, OfflineLimit, Retries, Size, Stage},
    execution_status::Status,
    fields,
    rate::{Growth, Rate},
    schedule::{DAYS, Schedule, Window},
    status::Cancel,
};
use crate::{
    json::Json,
    query::spec::query,
    resource::{InvalidField, Spec},
};

pub(super) const STAGES_MAX: usize = 20;
pub(super) const RULES_MAX: usize = 10;
pub(super) const WINDOWS_MAX: usize = 50;
/// Same limit as in AWS.
const RETRIES_MAX: u8 = 10;
pub(super) const AT_END: [(&str, Cancel); 3] = [
    ("stop", Cancel::Waiting),
    ("cancel", Cancel::Queued),
    ("force_cancel", Cancel::All),
];

pub(crate) fn stages(spec: &Spec<'_>) -> Result<Vec<Stage>, InvalidField> {
    let entries = spec.objects("stages", STAGES_MAX)?;
    let mut stages: Vec<Stage> = Vec::new();
    for (stage_number, stage) in (1..).zip(&entries) {
        stage.deny_unknown_fields(&fields::STAGE.names())?;
        let size = size(stage)?;
        if (size == Size::All) != (stage_number == entries.len()) {
            let detail = "the last stage, and only the last stage, must have the size `100%`";
            return Err(stage.error("size", detail));
        }
        if stages.iter().any(|previous| covers(previous.size, size)) {
            let detail = "must be larger, because it includes the devices of earlier stages";
            return Err(stage.error("size", detail));
        }

        let gate = stage.object("gate")?.as_ref().map(read_gate).transpose()?;
        let gate = gate.unwrap_or_default();
        stages.push(Stage { size, gate });
    }

    if stages.is_empty() {
        stages.push(Stage::default());
    }
    Ok(stages)
}

fn covers(previous_size: Size, size: Size) -> bool {
    match (previous_size, size) {
        (Size::Devices(previous_size), Size::Devices(size)) => previous_size >= size,
        (Size::Percent(previous_size), Size::Percent(size)) => previous_size >= size,
        _ => false,
    }
}

fn size(stage: &Spec<'_>) -> Result<Size, InvalidField> {
    if let Some(Json::Number(_)) = stage.fields().get("size") {
        return Ok(Size::Devices(stage.required("size", count)?.into()));
    }
    let percent = stage.required("size", positive_percent)?;
    Ok(if percent < 100.0 {
        Size::Percent(percent)
    } else {
        Size::All
    })
}

fn read_gate(spec: &Spec<'_>) -> Result<Gate, InvalidField> {
    spec.deny_unknown_fields(&fields::GATE.names())?;
    let max_failed = percent(spec, "max_failed")?;
    let default_min_succeeded = 100.0 - max_failed.unwrap_or(0.0);

    let offline = spec.object("offline")?.map(|offline| {
        offline.deny_unknown_fields(&fields::OFFLINE_LIMIT.names())?;
        Ok(OfflineLimit {
            query: offline.required("query", query)?,
            max_percent: offline.required("max", percent)?,
        })
    });

    let webhook = spec.text("webhook")?;
    if webhook.is_some_and(|url| !url.starts_with("https://") && !url.starts_with("http://")) {
        return Err(spec.error("webhook", "must begin with `https://`"));
    }

    Ok(Gate {
        min_succeeded: percent(spec, "min_succeeded")?.unwrap_or(default_min_succeeded),
        max_failed: max_failed.unwrap_or(100.0),
        soak_time: spec.duration("wait")?,
        not_before: spec.timestamp("not_before")?,
        offline: offline.transpose()?,
        alerts: spec.names("alerts", RULES_MAX)?,
        webhook: webhook.map(str::to_owned),
        approval: spec.flag("approval")?,
    })
}

pub(crate) fn rate(spec: &Spec<'_>) -> Result<Option<Rate>, InvalidField> {
    let rate = match spec.fields().get("rate") {
        None => return Ok(Some(Rate::default())),
        Some(Json::Object(_)) => spec.required("rate", Spec::object)?,
        Some(value) if value.as_str() == Some("unlimited") => return Ok(None),
        Some(_) => {
            return Err(spec.error("rate", "must be like `{per_minute: 600}`, or `unlimited`"));
        },
    };
    rate.deny_unknown_fields(&["per_minute", "exponential"])?;

    let growth = rate.object("exponential")?.map(|growth| {
        growth.deny_unknown_fields(&["start", "factor", "every", "of"])?;
        let factor = match growth.fields().get("factor") {
            Some(Json::Number(factor)) if (1.1..=5.0).contains(&factor.as_f64()) => factor.as_f64(),
            _ => return Err(growth.error("factor", "must be a number from 1.1 to 5")),
        };

        let by_success = growth.choice("of", &[("released", false), ("succeeded", true)])?;
        Ok(Growth {
            start_per_minute: growth.required("start", count)?,
            factor,
            devices_per_step: growth.required("every", count)?.into(),
            counts_successes: by_success.unwrap_or(true),
        })
    });

    Ok(Some(Rate {
        per_minute: rate.required("per_minute", count)?,
        growth: growth.transpose()?,
    }))
}

pub(crate) fn abort(spec: &Spec<'_>) -> Result<Vec<AbortRule>, InvalidField> {
    let single_failures = Status::FAILURES.map(|status| (status.as_str(), Failure::Only(status)));
    let failure_choices = [&[("any", Failure::Any)], &single_failures[..]].concat();

    let rules = spec.objects("abort", RULES_MAX)?;
    let rules = rules.iter().map(|rule| {
        rule.deny_unknown_fields(&fields::ABORT_RULE.names())?;
        Ok(AbortRule {
            failure: rule
                .choice("failure", &failure_choices)?
                .unwrap_or(Failure::Any),
            threshold: rule.required("threshold", positive_percent)?,
            min_finished: rule.required("min_finished", count)?.into(),
        })
    });
    rules.collect()
}

pub(crate) fn retries(spec: &Spec<'_>) -> Result<Retries, InvalidField> {
    let retry_count = |spec: &Spec<'_>, field| {
        let times = spec.integer(field, 0..=RETRIES_MAX);
        times.map(Option::unwrap_or_default)
    };

    let Ok(Some(limits)) = spec.object("retries") else {
        let total = retry_count(spec, "retries")?;
        return Ok(Retries {
            failed: total,
            timed_out: total,
            total,
        });
    };

    limits.deny_unknown_fields(&["failed", "timed_out"])?;
    let failed = retry_count(&limits, "failed")?;
    let timed_out = retry_count(&limits, "timed_out")?;
    let total = failed + timed_out;
    if total > RETRIES_MAX {
        return Err(spec.error("retries", format!("must total at most {RETRIES_MAX}")));
    }

    Ok(Retries {
        failed,
        timed_out,
        total,
    })
}

pub(crate) fn schedule(spec: &Spec<'_>) -> Result<Schedule, InvalidField> {
    let Some(spec) = spec.object("schedule")? else {
        return Ok(Schedule::default());
    };
    spec.deny_unknown_fields(&fields::SCHEDULE.names())?;

    let start = spec.timestamp("start")?;
    let end = spec.timestamp("end")?;
    if end.is_some() && end <= start {
        return Err(spec.error("end", "must be after `start`"));
    }

    let windows = spec.objects("windows", WINDOWS_MAX)?;
    Ok(Schedule {
        start,
        end,
        at_end: spec.choice("at_end", &AT_END)?.unwrap_or_default(),
        windows: windows.iter().map(read_window).collect::<Result<_, _>>()?,
        zone: spec.time_zone()?,
    })
}

fn read_window(spec: &Spec<'_>) -> Result<Window, InvalidField> {
    spec.deny_unknown_fields(&fields::WINDOW.names())?;
    if spec.fields().get("days").is_some() {
        spec.check_keywords("days", &DAYS)?;
    }

    let day_names = spec.list("days", DAYS.len())?;
    let is_selected =
        |day| day_names.is_empty() || day_names.iter().any(|name| name.as_str() == Some(day));
    let days = (0..).zip(DAYS).filter(|(_, day)| is_selected(*day));

    let start = spec.fields().get("start").and_then(|start| {
        let (hour, minute) = start.as_str()?.split_once(':')?;
        let (hour, minute): (u64, u64) = (hour.parse().ok()?, minute.parse().ok()?);
        (hour < 24 && minute < 60).then(|| Duration::from_mins(hour * 60 + minute))
    });
    Ok(Window {
        days: days.map(|(weekday, _)| weekday).collect(),
        start: start.ok_or_else(|| spec.error("start", "must be a time of day, like `22:30`"))?,
        duration: spec.required("duration", Spec::duration)?,
    })
}

fn count(spec: &Spec<'_>, field: &str) -> Result<Option<u32>, InvalidField> {
    spec.integer(field, 1..=u32::MAX)
}

/// Requires the percent sign, because `0.5` alone is ambiguous.
fn percent(spec: &Spec<'_>, field: &str) -> Result<Option<f64>, InvalidField> {
    let parsed = spec.fields().get(field).map(|value| {
        let number = value
            .as_str()
            .and_then(|text| text.trim().strip_suffix('%'));
        let number = number.and_then(|number| number.trim().parse().ok());
        let number = number.filter(|number| (0.0..=100.0).contains(number));
        number.ok_or_else(|| spec.error(field, "must be a percentage from `0%` to `100%`"))
    });
    parsed.transpose()
}

fn positive_percent(spec: &Spec<'_>, field: &str) -> Result<Option<f64>, InvalidField> {
    match percent(spec, field)? {
        Some(percent) if percent <= 0.0 => Err(spec.error(field, "must be more than `0%`")),
        percent => Ok(percent),
    }
}
