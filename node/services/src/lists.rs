//! Searches of enrollment lists, limited to the caller's device scope.

use umbel_actors::{Lists, Refused};
use umbel_core::{access::Verb, lists::ListId};

use crate::access::Scope;

/// Finds the lists that contain an entry, at the sites that the scope covers completely.
pub async fn lists_with_entry(
    lists: &Lists,
    scope: &Scope,
    entry: &str,
) -> Result<Vec<ListId>, Refused> {
    let mut ids = lists.lists_with_entry(entry).await?;
    ids.retain(|list| scope.0.covers_site(Verb::Write, &list.site));
    Ok(ids)
}
