//! Built-in resources. They have revision 0, do not count toward the limits, and reappear when an
//! override is deleted.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use super::{kind::Kind, store::Resource};
use crate::{ids::Name, time::Timestamp};

type Resources = BTreeMap<Name, Arc<Resource>>;

static ALERT_RULES: LazyLock<Resources> = LazyLock::new(|| {
    let all = BUILT_IN.map(|(name, spec)| {
        let resource = Resource {
            spec: spec.to_owned(),
            revision: 0,
            changed_at: Timestamp::default(),
            changed_by: "$umbel".to_owned(),
        };
        (
            Name::parse(name).expect("built-in names are valid"),
            Arc::new(resource),
        )
    });
    all.into()
});

pub(crate) fn for_kind(kind: Kind) -> Option<&'static Resources> {
    (kind == Kind::AlertRule).then(|| &*ALERT_RULES)
}

/// Merges two lists sorted by name. The first list wins on equal names.
pub(crate) fn merge_by_name<'a, T>(
    stored: impl Iterator<Item = (&'a Name, T)>,
    built_in: impl Iterator<Item = (&'a Name, T)>,
) -> impl Iterator<Item = (&'a Name, T)> {
    let mut stored = stored.peekable();
    let mut built_in = built_in.peekable();
    std::iter::from_fn(move || {
        let next_stored_name = stored.peek().map(|(name, _)| *name);
        built_in.next_if(|(name, _)| Some(*name) == next_stored_name);
        let next_built_in = built_in.next_if(|(name, _)| {
            next_stored_name.is_none_or(|next_stored_name| *name < next_stored_name)
        });
        next_built_in.or_else(|| stored.next())
    })
}

/// Names and specs of the built-in rules. A resource with the same name overrides one. Names and
/// spec fields are sorted.
pub(crate) const BUILT_IN: [(&str, &str); 11] = [
    (
        "certificates-expiring",
        r#"{"description":"Device certificates expire soon or have expired. Renew them, or their devices cannot connect.","type":"certificate","within":"30d"}"#,
    ),
    (
        "fleet-offline",
        r#"{"above":"30%","clear":"20%","description":"A large part of the fleet is offline.","for":"1m","min_devices":5,"severity":"critical","type":"offline"}"#,
    ),
    (
        "imports-failing",
        r#"{"description":"A device import was interrupted, or has failed rows. Correct the cause, and import the file again.","type":"device_import"}"#,
    ),
    (
        "nodes-down",
        r#"{"description":"A node is down or not well, or shards have no owner.","for":"1m","severity":"critical","type":"node"}"#,
    ),
    (
        "region-offline",
        r#"{"above":"10%","by":"region","clear":"8%","description":"Too many devices of a region are offline.","for":"1m","min_devices":20,"severity":"critical","type":"offline"}"#,
    ),
    (
        "rollouts-failing",
        r#"{"description":"A rollout has failed on devices, or lacks a file that they need.","type":"rollout_failures"}"#,
    ),
    (
        "rollouts-stopped",
        r#"{"description":"A gate or an abort rule has stopped a rollout.","type":"rollout"}"#,
    ),
    (
        "sinks-failing",
        r#"{"description":"A sink cannot deliver, is far behind, or drops what its spool has no room for.","for":"1m","type":"sink"}"#,
    ),
    (
        "site-offline",
        r#"{"above":"50%","by":"site","clear":"25%","description":"Most devices of a site are offline.","for":"1m","min_devices":3,"type":"offline"}"#,
    ),
    (
        "sites-silent",
        r#"{"description":"A site and the cloud have missed three exchanges, or changes have waited for an hour.","for":"1m","type":"site"}"#,
    ),
    // Generated clients reject a `type` that their release lacks, so a built-in rule cannot have a new one.
    (
        "workers-behind",
        r#"{"description":"The queue of a shared subscription is far behind, is filling up, has dead letters, or drops messages.","for":"1m","type":"sink","worker_pools":true}"#,
    ),
];

#[cfg(test)]
mod tests {
    use super::BUILT_IN;

    /// The `pattern` of the field `type` in the `OpenAPI` document of release 0.4.
    const TYPES_OF_0_4: &str = "offline|query|metric|absent|stream|rollout|rollout_failures|certificate|node|sink|site|device_import";

    #[test]
    fn a_generated_client_of_0_4_knows_the_type_of_each_built_in_rule() {
        for (name, spec) in BUILT_IN {
            let spec: serde_json::Value = serde_json::from_str(spec).unwrap();
            assert!(
                TYPES_OF_0_4.split('|').any(|known| spec["type"] == known),
                "{name}"
            );
        }
    }
}
