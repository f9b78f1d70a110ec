//! Computed fields of resources: a site's device count and a token's last use.

use std::time::Duration;

use umbel_core::{catalog::Kind, ids::Name};
use umbel_services::access::Scope;

use super::{super::Context, model::AnyResource};

/// After this timeout, sites are returned without counts, for example while a shard has no owner.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// Adds device counts to sites, and the time of last use to tokens.
pub(super) async fn add(
    context: &Context,
    scope: &Scope,
    kind: Kind,
    resources: &mut [AnyResource],
) {
    if kind == Kind::Token {
        let catalog = &context.services.catalog;
        for token in resources.iter_mut() {
            let last_use = Name::parse(&token.name).ok();
            let last_use = last_use.and_then(|name| catalog.last_use(&name));
            token.last_used_at = last_use.map(Into::into);
        }
    }

    if kind != Kind::Site || resources.is_empty() {
        return;
    }
    let sites = resources.iter().map(|site| site.name.clone()).collect();
    let count_request = context.services.devices.count_at_sites(scope, sites);
    if let Ok(Ok(counts)) = tokio::time::timeout(COUNT_TIMEOUT, count_request).await {
        for (site, count) in resources.iter_mut().zip(counts) {
            site.device_count = count;
        }
    }
}
