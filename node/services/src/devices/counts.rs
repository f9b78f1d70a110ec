//! Device counts by group. Shard owners index only static groups, so dynamic groups are counted by
//! their queries.

use futures_util::{StreamExt as _, stream};
use umbel_actors::{ClusterTally, Filter, Refused};
use umbel_core::{
    ids::Name,
    query::{Field, Query},
};

use super::DeviceService;

const COUNT_CONCURRENCY: usize = 8;

impl DeviceService {
    /// Counts the matching devices, optionally grouped by a field.
    pub(super) async fn count_with_dynamic_groups(
        &self,
        filter: Filter,
        group_by: Option<String>,
    ) -> Result<ClusterTally, Refused> {
        let catalog = &self.catalog;
        let mut dynamic_groups: Vec<Name> = Vec::new();
        if group_by.as_deref().map(Field::parse) == Some(Ok(Field::Group)) {
            catalog.read(|catalog| {
                dynamic_groups.extend(catalog.groups_with_query().map(|(name, _)| name.clone()));
            });
        }

        let mut total = self.router.tally(filter.clone(), group_by).await?;
        let Some(mut any_group) = Query::parse("group:*")
            .ok()
            .filter(|_| !dynamic_groups.is_empty())
        else {
            return Ok(total);
        };

        let mut counts = Vec::new();
        for name in dynamic_groups {
            let members = Query::parse(&format!("group:\"{name}\""))
                .and_then(|query| catalog.resolve_query(&query));
            // Treat a group whose query cannot be resolved as empty.
            let Ok(members) = members else { continue };
            any_group = any_group.or(&members);
            let count = self
                .router
                .tally(filter.clone().within_scope(&members), None);
            counts.push(async move { (name, count.await) });
        }

        let mut counts = stream::iter(counts).buffered(COUNT_CONCURRENCY);
        while let Some((name, members)) = counts.next().await {
            let members = members?;
            total.missing.extend(members.missing);
            if members.tally.count > 0 {
                total
                    .tally
                    .values
                    .insert(name.to_string(), members.tally.count);
            }
        }

        let grouped = self
            .router
            .tally(filter.within_scope(&any_group), None)
            .await?;
        total.tally.without = total.tally.count.saturating_sub(grouped.tally.count);
        total.missing.extend(grouped.missing);
        total.missing.sort_unstable();
        total.missing.dedup();
        Ok(total)
    }
}
