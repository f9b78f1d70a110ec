//! What is known of resources and not defined: the devices of a site, the last use of a token.

use std::time::Duration;

use umbel_core::{access::Verb, catalog::Kind, ids::Name};
use umbel_services::access::Scope;

use super::{super::Context, model::AnyResource};

/// How long sites wait for their numbers. They are shown without them while a shard has no owner.
const WITHIN: Duration = Duration::from_secs(1);

/// Adds the numbers of devices to sites, and the last use to tokens.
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
    let counting = context.services.fleet.devices_at(sites);
    if let Ok(Ok(counts)) = tokio::time::timeout(WITHIN, counting).await {
        for (site, count) in resources.iter_mut().zip(counts) {
            // The count would include devices outside the scope.
            site.device_count = scope.0.has_site(Verb::Write, &site.name).then_some(count);
        }
    }
}
