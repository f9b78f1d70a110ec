//! The cluster's release selects formats and new features, never the meaning of stored data.

use std::{collections::BTreeSet, fs};

use regex::Regex;

use super::{root, sources};

/// Each file that asks whether the upgrade is final, and what it holds back until then.
const RELEASE_CHECKS: &[(&str, &str)] = &[
    ("actors/src/alerts/owner.rs", "the past examples of alerts"),
    ("actors/src/device/binding.rs", "the rows of bindings"),
    (
        "actors/src/device/decision.rs",
        "the reported values in a shadow's history",
    ),
    ("actors/src/records.rs", "the rows of connections"),
    ("actors/src/rollouts/executor.rs", "the time of a fallback"),
    (
        "actors/src/router/mod.rs",
        "nothing: it passes the question on",
    ),
    ("actors/src/router/edits.rs", "the customers of devices"),
    (
        "actors/src/shard/mod.rs",
        "the edit times of device records",
    ),
    (
        "node/mqtt/src/broker/connections/accept.rs",
        "the principals of authors",
    ),
    ("actors/src/rpc/client.rs", "new requests to shard owners"),
    (
        "actors/src/streams/states.rs",
        "the samples of unstored fields",
    ),
    ("cluster/src/meta/freshness.rs", "the requests to relays"),
    ("cluster/src/owners.rs", "the rounds of heartbeats"),
    ("core/src/cluster/join.rs", "nodes of the previous release"),
    (
        "core/src/cluster/release.rs",
        "nothing: it has the definition",
    ),
    ("node/http/src/api/shadows/undo.rs", "the origin of an undo"),
    (
        "node/mqtt/src/broker/groups.rs",
        "the requests about shared subscriptions",
    ),
    (
        "node/mqtt/src/broker/routing/routes/advertise.rs",
        "the advertisement of groups with QoS 0",
    ),
    (
        "node/mqtt/src/broker/routing/share/queue/publish.rs",
        "the queues of shared subscriptions",
    ),
    (
        "node/mqtt/src/broker/sessions/stored_subscriptions.rs",
        "the lists of subscriptions",
    ),
    (
        "node/services/src/backup/write.rs",
        "the new format mark of a backup",
    ),
    (
        "node/services/src/catalog/writes.rs",
        "new fields of resources",
    ),
    (
        "node/services/src/certificates/bindings.rs",
        "the successors of a binding",
    ),
    (
        "node/services/src/devices/tombstones.rs",
        "the bindings of deleted devices",
    ),
    (
        "node/services/src/devices/writes.rs",
        "the state `open` without its attribute",
    ),
    (
        "node/services/src/provisioning/enrolment.rs",
        "enrollment without the lock",
    ),
    (
        "node/services/src/rollouts/driver.rs",
        "the command that cancels the wait of a gate",
    ),
    (
        "node/services/src/sites/resources.rs",
        "new fields of the cloud's resources, and of a site's events",
    ),
    (
        "node/services/src/sites/upload.rs",
        "the time at which a site received an event",
    ),
    (
        "node/services/src/clients/peers.rs",
        "the request for loading shards",
    ),
    (
        "node/src/compose/disk.rs",
        "the change log's files, and the state's digests per table",
    ),
    (
        "node/src/compose/readiness.rs",
        "nothing: it explains a rejected link",
    ),
    (
        "node/services/src/cluster/rpc/client.rs",
        "new requests to nodes",
    ),
];

#[test]
fn each_release_check_is_listed_with_what_it_holds_back() {
    let check = Regex::new(r"\.(is_upgraded|oldest_release|stores_bindings)\(\)").unwrap();
    let mut found = BTreeSet::new();
    for path in sources() {
        let name = path.strip_prefix(root()).unwrap().display().to_string();
        if !name.contains("tests") && check.is_match(&fs::read_to_string(&path).unwrap()) {
            found.insert(name);
        }
    }

    let listed = RELEASE_CHECKS.iter().map(|(name, _)| (*name).to_owned());
    assert_eq!(
        found,
        listed.collect(),
        "a release check may hold back a new row, message or field, but a stored resource must \
         mean the same before and after the upgrade is final"
    );
}
