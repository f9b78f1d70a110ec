//! The length and order of a list. The server sorts only devices, so other lists are read completely and sorted here.

use std::{cmp::Ordering, collections::BTreeSet};

use clap::Args;
use serde_json::Value;

use super::{ListResult, args, client::Client, effective_limit, failure::CommandError, list};

/// The longest list that is sorted in memory.
const SORTED_MAX: usize = 100_000;

/// Pagination and sort options.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Page {
    /// Maximum number of entries to list.
    #[arg(long, default_value_t = Page::default().limit, value_parser = args::limit)]
    pub(super) limit: usize,
    /// List all results.
    #[arg(long)]
    pub(super) all: bool,
    /// Sort by a field of the JSON output. Join nested names with dots. `-FIELD` sorts in descending order.
    #[arg(long, value_name = "FIELD", allow_hyphen_values = true)]
    pub(super) sort: Option<String>,
}

impl Default for Page {
    fn default() -> Self {
        Self {
            limit: 100,
            all: false,
            sort: None,
        }
    }
}

impl Page {
    pub(super) async fn list(
        &self,
        client: &Client,
        path: &[&str],
        filter: Vec<(&'static str, String)>,
    ) -> Result<ListResult, CommandError> {
        self.sort_and_limit(list(client, path, filter, self.entries_to_read()).await?)
    }

    pub(super) const fn entries_to_read(&self) -> usize {
        if self.sort.is_some() {
            SORTED_MAX
        } else {
            effective_limit(self.limit, self.all)
        }
    }

    /// Sorts the entries, and then applies the limit.
    pub(super) fn sort_and_limit(
        &self,
        mut listing: ListResult,
    ) -> Result<ListResult, CommandError> {
        let Some(order) = &self.sort else {
            return Ok(listing);
        };
        if listing.has_more {
            return Err(CommandError::Usage(format!(
                "cannot sort more than {SORTED_MAX} entries: add a filter, or omit --sort"
            )));
        }

        sort(&mut listing.items, order)?;
        let limit = effective_limit(self.limit, self.all);
        listing.has_more = listing.items.len() > limit;
        listing.items.truncate(limit);
        Ok(listing)
    }
}

/// Entries without the field come last in both directions.
fn sort(items: &mut [Value], order: &str) -> Result<(), CommandError> {
    let field = order.strip_prefix('-').unwrap_or(order);
    let pointer = format!("/{}", field.replace('.', "/"));
    if !items.is_empty() && items.iter().all(|item| item.pointer(&pointer).is_none()) {
        let fields = items.iter().filter_map(Value::as_object).flatten();
        let fields: BTreeSet<_> = fields.map(|(name, _)| name.as_str()).collect();
        let fields = Vec::from_iter(fields).join(", ");
        return Err(CommandError::Usage(format!(
            "--sort: no entry has the field `{field}`; use one of {fields}"
        )));
    }

    items.sort_by(|left, right| {
        let [left, right] =
            [left, right].map(|item| item.pointer(&pointer).unwrap_or(&Value::Null));
        let by_value = if order.starts_with('-') {
            compare(right, left)
        } else {
            compare(left, right)
        };
        left.is_null().cmp(&right.is_null()).then(by_value)
    });
    Ok(())
}

fn compare(left: &Value, right: &Value) -> Ordering {
    let [left, right] =
        [left, right].map(|value| (value.as_f64(), value.as_str(), value.as_bool()));
    left.partial_cmp(&right).unwrap_or(Ordering::Equal)
}
