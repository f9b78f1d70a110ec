//! Bindings through any node of a cluster.

use bytes::Bytes;
use umbel_core::{
    certificates::CertificateId,
    device::{Applicant, BindRequest, Binding, BindingEvent, BindingState, Holder, HolderEvidence},
    time::Timestamp,
};
use umbel_storage::table::Operation;

use super::{client, device, router::net::TestCluster};
use crate::{EditError, device::binding};

fn enrollment(key: &str) -> BindRequest {
    let event = BindingEvent::Enroll {
        applicant: Applicant {
            certificate: CertificateId::new([1; 32]),
            key: Some(key.to_owned()),
            key_status: None,
            predecessor: None,
        },
        blocked_at: None,
        may_take_over: false,
    };
    let patch = Some(Bytes::from_static(b"{}"));
    let evidence = HolderEvidence::default();
    let now = Timestamp::default();
    let plan = BindRequest::plan(Binding::default(), None, evidence, event, patch, &[], now);
    plan.unwrap().0
}

#[tokio::test]
async fn a_binding_has_one_winner_and_outlives_its_device() {
    let net = TestCluster::new(3).await;
    for node in 1..=3 {
        let router = net.router(node);
        let id = device(&format!("d{node}"));
        Box::pin(router.bind(&id, enrollment("a"))).await.unwrap();
        let second = Box::pin(router.bind(&id, enrollment("b"))).await;
        assert!(
            matches!(second, Err(EditError::PreconditionFailed { .. })),
            "{second:?}"
        );

        let clear = Bytes::from_static(br#"{"attributes":null}"#);
        Box::pin(router.set_attributes(&id, clear, None))
            .await
            .unwrap();
        let held = Box::pin(router.binding(&id)).await.unwrap();
        assert_eq!(held.state, BindingState::Held);
        assert_eq!(held.holder.unwrap().keys, ["a"]);

        Box::pin(router.delete_device(&id, None)).await.unwrap();
        let released = Box::pin(router.binding(&id)).await.unwrap();
        assert_eq!(
            (released.state, released.generation),
            (BindingState::Free, 2)
        );
    }
}

#[test]
fn a_binding_keeps_its_bytes() {
    let stored = Binding {
        state: BindingState::Open,
        holder: Some(Holder {
            keys: vec!["a".to_owned()],
            added_keys: Vec::new(),
            certificate: None,
            since: Some(Timestamp::from_millis(7)),
        }),
        generation: 3,
        is_released: false,
        revoked_keys: vec!["b".to_owned()],
        to_retire: Vec::new(),
        successors: Vec::new(),
        moved_to: Some("c".to_owned()),
    };
    let row = binding::write(&client("d"), &stored).unwrap();
    let bytes = vec![
        1, 2, 1, 1, 1, b'a', 0, 0, 1, 7, 3, 0, 1, 1, b'b', 0, 0, 1, 1, b'c',
    ];
    assert_eq!(row.operation, Operation::Put(bytes));
}

#[tokio::test]
async fn an_enrollment_writes_only_its_marker_until_the_upgrade_is_final() {
    let net = TestCluster::new(1).await;
    let router = net.router(1);
    let id = device("d");
    net.node(1).nodes.set_upgraded(false);
    let view = Box::pin(router.bind(&id, enrollment("a"))).await.unwrap();
    let second = Box::pin(router.bind(&id, enrollment("b"))).await;
    assert!(matches!(second, Err(EditError::Exists)), "{second:?}");

    net.node(1).nodes.set_upgraded(true);
    let stored = Box::pin(router.binding(&id)).await.unwrap();
    assert_eq!(stored, Binding::default());
    let binding = stored.resolve(Some(&view.unwrap().record), &HolderEvidence::default());
    assert_eq!(binding.holder.unwrap().keys, ["a"]);
}
