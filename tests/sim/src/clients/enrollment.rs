//! Two units compete for each new device ID, and repeat their requests until they get a decision.

use std::sync::Arc;

use umbel_core::{
    certificates::CertificateId,
    device::{Applicant, BindRequest, BindingEvent, HolderEvidence},
    ids::DeviceId,
    time::Timestamp,
};

use super::{Clients, pause};
use crate::{node::Node, trace};

pub(super) async fn run(clients: Arc<Clients>, batch: u8) {
    trace::count("checked: enrollments", 0);
    for number in 0.. {
        if clients.is_stopping() {
            return;
        }
        let id = DeviceId::parse(&format!("unit-{batch}-{number}")).expect("a valid ID");
        let accepted = tokio::join!(enroll(&clients, &id, 1), enroll(&clients, &id, 2));
        // The winner has its certificate, so the loser must not get one later.
        let (holder, rival) = if accepted.0 { (1, 2) } else { (2, 1) };
        if accepted.0 == accepted.1 || enroll(&clients, &id, rival).await {
            trace::violation(format_args!("{id} does not have exactly one holder"));
        } else if !enroll(&clients, &id, holder).await {
            trace::violation(format_args!(
                "the holder of {id} cannot repeat its enrollment"
            ));
        }
        trace::count("checked: enrollments", 1);
        pause(50..400).await;
    }
}

/// Returns whether the unit gets a certificate.
async fn enroll(clients: &Clients, id: &DeviceId, unit: u8) -> bool {
    loop {
        let id = id.clone();
        let attempt = clients.call(move |node| Box::pin(try_enroll(node, id, unit)));
        if let Some(is_accepted) = attempt.await.flatten() {
            return is_accepted;
        }
        pause(20..200).await;
    }
}

/// Returns `None` after a race or a failure.
async fn try_enroll(node: &Node, id: DeviceId, unit: u8) -> Option<bool> {
    let router = &node.engine.router;
    let view = router.device(&id).await.ok()?;
    let stored = router.binding(&id).await.ok()?;

    let event = BindingEvent::Enroll {
        applicant: Applicant {
            certificate: CertificateId::new([unit; 32]),
            key: Some(unit.to_string()),
            key_status: None,
            predecessor: None,
        },
        blocked_at: None,
        may_take_over: false,
    };
    let record = view.as_ref().map(|view| view.record.as_ref());
    let evidence = HolderEvidence::default();
    let patch = Some("{}".into());
    match BindRequest::plan(
        stored,
        record,
        evidence,
        event,
        patch,
        &[],
        Timestamp::default(),
    ) {
        Ok((request, _)) => router.bind(&id, request).await.ok().map(|_| true),
        Err(_denied) => Some(false),
    }
}
