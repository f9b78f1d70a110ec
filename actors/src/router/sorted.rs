//! Sorted device lists of the whole cluster, merged from one page of each shard owner.

use umbel_core::{
    cluster::Release,
    index::{Sort, SortKey},
};

use super::{FleetRouter, odd};
use crate::{
    fleet::query::PAGE_MAX,
    model::{Filter, Refused},
    remote::{
        Answer, Verb,
        sorted::{SortedPage, SortedRequest},
    },
};

impl FleetRouter {
    /// A page of devices in the order `sort`. Returns `None` while a node runs a release that cannot sort.
    pub async fn sorted_devices(
        &self,
        filter: Filter,
        sort: Sort,
        after: Option<SortKey>,
        limit: usize,
    ) -> Result<Option<SortedPage>, Refused> {
        if self.0.nodes.oldest_release() < Release::V0_3 {
            return Ok(None);
        }
        let limit = limit.clamp(1, PAGE_MAX);
        let request = |shards| {
            Verb::Sorted(Box::new(SortedRequest {
                shards,
                filter: filter.clone(),
                query: filter.query.clone(),
                sort,
                after: after.clone(),
                limit: u32::try_from(limit).unwrap_or(u32::MAX),
            }))
        };
        let mut pages = Vec::new();
        for answer in self.0.scatter(request).await? {
            let Answer::Sorted(page) = answer else {
                return Err(odd(&"sorted", &answer));
            };
            pages.push(*page);
        }
        Ok(Some(merge(pages, sort, limit)))
    }
}

/// Merges pages up to the earliest `next`. Beyond that key, devices of one owner could be missing.
fn merge(pages: Vec<SortedPage>, sort: Sort, limit: usize) -> SortedPage {
    let ends = pages.iter().filter_map(|page| page.next.clone());
    let mut next = ends.min_by(|one, other| sort.compare(one, other));
    let mut devices: Vec<_> = pages.into_iter().flat_map(|page| page.devices).collect();
    if let Some(end) = &next {
        devices.retain(|(key, _)| sort.compare(key, end).is_le());
    }
    devices.sort_unstable_by(|one, other| sort.compare(&one.0, &other.0));
    if devices.len() > limit {
        devices.truncate(limit);
        next = devices.last().map(|(key, _)| key.clone());
    }
    SortedPage { devices, next }
}
