//! Selects the devices of a history query.

use axum::{extract::FromRequestParts, http::request::Parts};
use umbel_actors::{DeviceView, Filter};
use umbel_core::ids::DeviceId;
use umbel_core::time::Timestamp;
use umbel_history::Target;
use umbel_history::TimeRange;
use umbel_services::{
    Services,
    access::Scope,
    history::{Gaps, device_target},
};

use crate::{
    api::{
        Context,
        input::{DevicePath, PathParams},
    },
    auth::{AuthContext, Viewer},
    limits::PAGE_MAX,
    problem::Problem,
};

/// Maximum number of devices aggregated in one response. Exports have no limit.
const DEVICES_MAX: u64 = 100_000;

/// One device, limited to the history that the caller may read.
pub(super) struct Subject {
    pub(super) id: DeviceId,
    pub(super) target: Target,
    /// An end user also sees no sample that the device measured earlier and sent later.
    pub(super) visible_since: Timestamp,
}

impl FromRequestParts<Context> for Subject {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, context: &Context) -> Result<Self, Problem> {
        let PathParams(DevicePath { id }) = PathParams::from_request_parts(parts, context).await?;
        let scope = Scope::from_request_parts(parts, context).await?;
        let auth = parts.extensions.get::<AuthContext>();
        let is_own_device = auth.is_some_and(|auth| auth.caller().is_some());
        let mut subject = Self::new(&context.services, id, &scope, is_own_device).await?;

        subject.visible_since = Viewer::from_request_parts(parts, context).await?.since();
        subject.target.since = subject.target.since.max(subject.visible_since);
        Ok(subject)
    }
}

impl Subject {
    pub(super) async fn new(
        services: &Services,
        id: DeviceId,
        scope: &Scope,
        is_own_device: bool,
    ) -> Result<Self, Problem> {
        let target = device_target(services, scope, &id, is_own_device).await?;
        Ok(Self {
            id,
            target,
            visible_since: Timestamp::default(),
        })
    }

    pub(super) fn limit(&self, range: TimeRange) -> TimeRange {
        TimeRange {
            from: range.from.max(self.visible_since),
            to: range.to.max(self.visible_since),
        }
    }

    /// Shortens the first step of aligned segments, if it begins before the visible history.
    pub(super) fn limit_segments(&self, segments: Vec<(TimeRange, u64)>) -> Vec<(TimeRange, u64)> {
        let mut limited = Vec::new();
        for (range, step) in segments {
            let hidden_ms = self
                .visible_since
                .millis()
                .saturating_sub(range.from.millis());
            let boundary =
                Timestamp::from_millis(range.from.millis() + hidden_ms.next_multiple_of(step))
                    .min(range.to);
            let first = self.limit(TimeRange {
                to: boundary,
                ..range
            });
            let rest = TimeRange {
                from: boundary,
                ..range
            };
            limited.extend(
                [first, rest]
                    .into_iter()
                    .filter(|part| part.from < part.to)
                    .map(|part| (part, step)),
            );
        }
        limited
    }

    /// Fails with 404 if the ID has neither a device nor history.
    pub(super) async fn ensure_exists(
        &self,
        services: &Services,
        has_history: bool,
        gaps: &Gaps,
    ) -> Result<(), Problem> {
        if !has_history
            && !gaps.omits_stored_data()
            && matches!(services.devices.get(&self.id).await, Ok(None))
        {
            return Err(Problem::not_found("device", self.id.as_str()));
        }
        Ok(())
    }
}

/// Pages through the devices that currently match a filter.
pub(super) struct DevicePager {
    filter: Filter,
    after: Option<DeviceId>,
    is_at_end: bool,
}

impl DevicePager {
    pub(super) const fn new(filter: Filter, after: Option<DeviceId>) -> Self {
        Self {
            filter,
            after,
            is_at_end: false,
        }
    }

    /// Creates a pager, unless the filter matches too many devices for one response.
    pub(super) async fn bounded(
        services: &Services,
        filter: Filter,
        scope: &Scope,
    ) -> Result<Self, Problem> {
        let response = services
            .devices
            .count_devices(scope, filter.clone(), None)
            .await?;
        check_count(response.tally.count)?;
        Ok(Self::new(filter, None))
    }

    pub(super) const fn filter(&self) -> &Filter {
        &self.filter
    }

    /// Returns the exclusive start of the next page, if there may be one.
    pub(super) const fn cursor(&self) -> Option<&DeviceId> {
        self.after.as_ref()
    }

    pub(super) async fn next(
        &mut self,
        services: &Services,
        scope: &Scope,
    ) -> Result<Option<Vec<DeviceView>>, Problem> {
        while !self.is_at_end {
            let page = services
                .devices
                .list(scope, self.filter.clone(), self.after.take(), PAGE_MAX)
                .await?;
            self.is_at_end = page.next.is_none();
            self.after = page.next;
            if !page.devices.is_empty() {
                return Ok(Some(page.devices));
            }
        }
        Ok(None)
    }
}

pub(super) fn check_count(count: u64) -> Result<(), Problem> {
    if count > DEVICES_MAX {
        let detail = format!(
            "the query selects at least {count} devices, but the limit is {DEVICES_MAX}: \
             select fewer, or use /api/v1/history/export"
        );
        return Err(Problem::invalid("query:q", "too-many", detail));
    }
    Ok(())
}
