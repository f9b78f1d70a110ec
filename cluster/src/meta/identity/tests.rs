use std::os::unix::fs::PermissionsExt;

use umbel_core::cluster::{ClusterMap, Identity};

use super::*;

const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

#[test]
fn an_identity_is_written_once_and_read_by_its_owner_only() {
    let data_dir = tempfile::tempdir().unwrap();
    assert_eq!(ClusterIdentity::load(data_dir.path()).unwrap(), None);
    let identity = ClusterIdentity::init(data_dir.path(), NodeId(4), 16, NOW).unwrap();
    assert_eq!(
        ClusterIdentity::load(data_dir.path()).unwrap().as_ref(),
        Some(&identity)
    );
    let mode = fs::metadata(path(data_dir.path()))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    let second_init = ClusterIdentity::init(data_dir.path(), NodeId(1), 16, NOW);
    assert!(matches!(second_init, Err(IdentityError::Exists { .. })));
    assert!(format!("{identity:?}").contains("Secret(..)"));
}

#[test]
fn bootstrap_data_is_cleared_once_the_cluster_exists() {
    let data = tempfile::tempdir().unwrap();
    let mut identity = ClusterIdentity::init(data.path(), NodeId(1), 16, NOW).unwrap();
    let mut map = ClusterMap::default();
    assert!(!identity.update_from_map(&map, NOW), "it is not made yet");
    map.identity = Some(Identity {
        cluster: identity.cluster,
        shards: 16,
        created_at: NOW,
    });
    assert!(identity.update_from_map(&map, NOW));
    assert_eq!(identity.bootstrap, None);
    assert!(!identity.update_from_map(&map, NOW));
}

#[test]
fn errors_for_newer_or_malformed_files_name_the_file() {
    let data = tempfile::tempdir().unwrap();
    ClusterIdentity::init(data.path(), NodeId(1), 16, NOW).unwrap();
    let path = path(data.path());
    let text = fs::read_to_string(&path).unwrap();
    let newer = text.replace("\"format\": 1", "\"format\": 2");
    for content in [newer.as_str(), "rubbish"] {
        fs::write(&path, content).unwrap();
        let error = ClusterIdentity::load(data.path()).unwrap_err().to_string();
        assert!(error.contains("identity.json"), "{error}");
    }
}

#[test]
fn a_join_retry_reuses_its_key() {
    let data = tempfile::tempdir().unwrap();
    let first = pending_join_key(data.path(), &[1; 32]).unwrap();
    assert_eq!(pending_join_key(data.path(), &[1; 32]).unwrap(), first);
    assert_ne!(pending_join_key(data.path(), &[2; 32]).unwrap(), first);
    remove_pending_join_key(data.path()).unwrap();
}

#[test]
fn a_node_renews_its_certificate_after_two_thirds_of_its_validity() {
    let data = tempfile::tempdir().unwrap();
    let mut identity = ClusterIdentity::init(data.path(), NodeId(1), 16, NOW).unwrap();
    let founding = identity.bootstrap.clone().unwrap();
    let map = ClusterMap {
        identity: Some(Identity {
            cluster: identity.cluster,
            shards: 16,
            created_at: NOW,
        }),
        ca: Some(ClusterCa {
            certificate: identity.ca_certificate.clone(),
            key: founding.ca_key,
        }),
        ..ClusterMap::default()
    };
    let first = identity.clone();
    let due = certificates::renewal_due(&first.certificate).unwrap();
    let early = Timestamp::from_millis(due.millis() - 1);
    assert!(!identity.renew_certificate(&map, early).unwrap());
    let unknown = identity.renew_certificate(&ClusterMap::default(), due);
    assert!(!unknown.unwrap(), "the map has no CA yet");
    assert_eq!(identity, first);
    assert!(identity.renew_certificate(&map, due).unwrap());
    assert_eq!((&identity.key, identity.node), (&first.key, first.node));
    let next = certificates::renewal_due(&identity.certificate).unwrap();
    assert!(next > due, "it is due again much later");
    assert!(!identity.renew_certificate(&map, due).unwrap());
}
