//! `schedulingConfig`. Rollout windows repeat weekly, so only weekly cron expressions are
//! supported.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use umbel_core::{
    rollouts::{self, Cancel, DAYS, Schedule},
    time::Timestamp,
};

use crate::aws::{error::AwsError, wire::parse_time};

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Scheduling {
    start_time: Option<String>,
    end_time: Option<String>,
    end_behavior: Option<End>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    maintenance_windows: Vec<Window>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Window {
    start_time: String,
    duration_in_minutes: u64,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum End {
    StopRollout,
    Cancel,
    ForceCancel,
}

impl Scheduling {
    pub(super) fn from_rollout(schedule: &Schedule) -> Self {
        let format_to_minute = |at: Timestamp| {
            at.rfc3339()
                .chars()
                .take("2027-01-31T12:00".len())
                .collect()
        };
        Self {
            start_time: schedule.start.map(format_to_minute),
            end_time: schedule.end.map(format_to_minute),
            end_behavior: schedule.end.map(|_| match schedule.at_end {
                Cancel::Waiting => End::StopRollout,
                Cancel::Queued => End::Cancel,
                Cancel::All => End::ForceCancel,
            }),
            maintenance_windows: schedule.windows.iter().map(Window::from_rollout).collect(),
        }
    }

    /// The `schedule` of a rollout.
    pub(super) fn spec(&self) -> Result<Value, AwsError> {
        let to_rfc3339 = |text: &str| parse_time(text).map(Timestamp::rfc3339);
        let windows = self.maintenance_windows.iter().map(|window| {
            window.spec().ok_or_else(|| {
                let hint = "one time on days of the week, like cron(30 22 ? * MON-FRI *)";
                AwsError::invalid(format!(
                    "{}: a maintenance window opens at {hint}",
                    window.start_time
                ))
            })
        });
        let at_end = self.end_behavior.map(|end| match end {
            End::StopRollout => "stop",
            End::Cancel => "cancel",
            End::ForceCancel => "force_cancel",
        });

        Ok(json!({
            "start": self.start_time.as_deref().map(to_rfc3339).transpose()?,
            "end": self.end_time.as_deref().map(to_rfc3339).transpose()?,
            "at_end": at_end,
            "windows": windows.collect::<Result<Value, _>>()?,
        }))
    }
}

impl Window {
    fn from_rollout(window: &rollouts::Window) -> Self {
        let days = (0..)
            .zip(DAYS)
            .filter(|(number, _)| window.days.contains(number));
        let days: Vec<_> = days.map(|(_, day)| day.to_uppercase()).collect();
        let start_minute = window.start.as_secs() / 60;
        Self {
            start_time: format!(
                "cron({} {} ? * {} *)",
                start_minute % 60,
                start_minute / 60,
                days.join(",")
            ),
            duration_in_minutes: window.duration.as_secs() / 60,
        }
    }

    fn spec(&self) -> Option<Value> {
        let fields = self.start_time.strip_prefix("cron(")?.strip_suffix(')')?;
        let fields: Vec<_> = fields.split_whitespace().collect();
        let [minute, hour, "*" | "?", "*", day_of_week, "*"] = *fields.as_slice() else {
            return None;
        };
        let (hour, minute): (u8, u8) = (hour.parse().ok()?, minute.parse().ok()?);
        Some(json!({
            "days": days(day_of_week)?,
            "start": format!("{hour:02}:{minute:02}"),
            "duration": format!("{}m", self.duration_in_minutes),
        }))
    }
}

/// The days that a field like `MON,3-5` names. AWS counts from Sunday, which is 1.
fn days(field: &str) -> Option<Vec<&'static str>> {
    let mut days = DAYS.to_vec();
    if matches!(field, "*" | "?") {
        return Some(days);
    }

    let day_index = |day: &str| match day.parse::<usize>() {
        Ok(number @ 1..=7) => Some((number + 5) % 7),
        _ => DAYS.iter().position(|name| name.eq_ignore_ascii_case(day)),
    };
    let mut selected: Vec<&str> = Vec::new();
    for range in field.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first = day_index(first)?;
        let last = day_index(last)?;
        selected.extend(
            DAYS.iter()
                .cycle()
                .skip(first)
                .take((last + 7 - first) % 7 + 1),
        );
    }

    days.retain(|day| selected.contains(day));
    Some(days)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cron_days_start_on_sunday_and_ranges_wrap() {
        assert_eq!(days("?").unwrap(), DAYS);
        assert_eq!(days("1-7").unwrap(), DAYS);
        assert_eq!(days("1,wed,WED").unwrap(), ["wed", "sun"]);
        assert_eq!(days("SAT-2").unwrap(), ["mon", "sat", "sun"]);
        for wrong in ["", "0", "8", "2#1", "6L", "MON-"] {
            assert_eq!(days(wrong), None, "{wrong}");
        }
    }
}
