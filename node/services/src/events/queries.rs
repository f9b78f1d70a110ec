//! Searches and deletions of events, limited to the caller's device scope.

use umbel_actors::{DeletionSummary, EventPage, Refused, ports::BoxFuture};
use umbel_core::{
    events::{Event, Filter, Position},
    ids::EventId,
    query::Query,
};

use super::EventService;
use crate::access::Scope;

impl EventService {
    /// Returns a page, newest first.
    pub fn list(
        &self,
        scope: &Scope,
        mut filter: Filter,
        before: Option<Position>,
        limit: usize,
    ) -> BoxFuture<'_, Result<EventPage, Refused>> {
        filter.devices = scope.narrow_query(filter.devices);
        Box::pin(self.store.list(filter, before, limit))
    }

    /// Returns the events with this ID, in order of arrival.
    pub fn find<'a>(
        &'a self,
        scope: &Scope,
        id: &'a EventId,
        devices: Option<Query>,
    ) -> BoxFuture<'a, Result<Vec<Event>, Refused>> {
        Box::pin(self.store.find(id, scope.narrow_query(devices)))
    }

    /// Deletes the events that match both the filter and the predicate.
    pub fn delete_where(
        &self,
        scope: &Scope,
        mut filter: Filter,
        predicate: impl Fn(&Event) -> bool + Send + Sync + 'static,
        is_dry_run: bool,
    ) -> BoxFuture<'_, Result<DeletionSummary, Refused>> {
        filter.devices = scope.narrow_query(filter.devices);
        Box::pin(self.store.delete_where(filter, predicate, is_dry_run))
    }
}
