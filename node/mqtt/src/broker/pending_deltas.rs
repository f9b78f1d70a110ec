//! Reads the deltas that wait for a device which has just subscribed to them.

use bytes::Bytes;
use umbel_actors::{FleetRouter, Refused};
use umbel_core::{
    ids::DeviceId,
    shadow::{self, Origin, Reply, Request, ShadowKind, Verb},
    topic::{
        Filter,
        aws::{self, AwsTopic, Operation, ShadowTopic},
    },
};

/// Maximum number of named shadows read for a wildcard filter.
const NAMED_MAX: usize = 1_000;

/// Topic and payload of each delta that the filters match.
pub(super) async fn read(
    router: FleetRouter,
    device: DeviceId,
    filters: Vec<Filter>,
) -> Result<Vec<(String, Bytes)>, Refused> {
    let mut kinds = std::collections::BTreeSet::from([ShadowKind::Classic]);
    for filter in &filters {
        if let Some(AwsTopic::Shadow(topic)) = aws::parse(filter.as_str()) {
            kinds.insert(topic.shadow);
        }
    }
    if filters.iter().any(Filter::has_wildcards) {
        let page = router.list_named(&device, None, NAMED_MAX).await?;
        kinds.extend(page.names.into_iter().map(ShadowKind::Named));
    }

    let mut deltas = Vec::new();
    for shadow in kinds {
        let topic = ShadowTopic {
            device: device.clone(),
            shadow: shadow.clone(),
            operation: Operation::UpdateDelta,
        };
        let topic = topic.to_string();
        if !filters.iter().any(|filter| filter.matches(&topic)) {
            continue;
        }

        let omits_metadata = router.omits_metadata(&device, &shadow).await?;
        // This origin keeps the get from publishing a response.
        let request = Request {
            shadow,
            verb: Verb::Get,
            payload: Bytes::new(),
            origin: Origin::Http,
        };
        if let Reply::Accepted(document) = router.shadow_with_long_timeout(&device, request).await?
        {
            deltas.extend(
                shadow::pending_delta(&document, omits_metadata).map(|payload| (topic, payload)),
            );
        }
    }
    Ok(deltas)
}
