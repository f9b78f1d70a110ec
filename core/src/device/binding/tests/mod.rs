//! Single transitions, and the bindings of IDs from earlier releases.

mod exploration;

use std::time::Duration;

use super::{
    BindingState::{Free, Held, Open},
    *,
};
use crate::{
    certificates::{Certificate, CertificateOrigin},
    device::{DeviceRecord, Kind, UnattachedUse},
};

const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);
const OLD_CERTIFICATE: CertificateId = CertificateId::new([9; 32]);

fn applicant(number: u8, key: Option<&str>) -> Applicant {
    Applicant {
        certificate: CertificateId::new([number; 32]),
        key: key.map(str::to_owned),
        key_status: None,
        predecessor: None,
    }
}

fn enroll(applicant: Applicant, may_take_over: bool) -> BindingEvent {
    BindingEvent::Enroll {
        applicant,
        blocked_at: None,
        may_take_over,
    }
}

fn after(events: &[BindingEvent]) -> Result<Binding, EnrollmentDeniedError> {
    events
        .iter()
        .try_fold(Binding::default(), |binding, event| {
            binding.decide(event, &[OLD_CERTIFICATE], NOW)
        })
}

fn record(marker: Option<&str>) -> DeviceRecord {
    let mut record = DeviceRecord::new(Kind::Device, NOW);
    record.listed = true;
    let marker = marker.map(|marker| (ENROLLMENT_ATTRIBUTE.to_owned(), marker.to_owned()));
    record.attributes.free_form.extend(marker);
    record
}

#[test]
fn a_shared_key_repeats_only_with_its_own_certificate() {
    let first = enroll(applicant(1, None), false);
    after(&[first.clone(), first.clone()]).unwrap();
    assert_eq!(
        after(&[first, enroll(applicant(2, None), false)]),
        Err(EnrollmentDeniedError::Taken(Some(CertificateId::new(
            [1; 32]
        ))))
    );
}

#[test]
fn free_reprovisioning_changes_the_holder() {
    let events = [
        enroll(applicant(1, Some("a")), false),
        enroll(applicant(2, Some("b")), true),
    ];
    let binding = after(&events).unwrap();
    assert!(binding.must_retire(OLD_CERTIFICATE, Some(&"a".to_owned())));
    assert_eq!(binding.holder.unwrap().keys, ["b"]);
}

fn renewal(number: u8, key: &str, predecessor: u8) -> Applicant {
    Applicant {
        predecessor: Some(CertificateId::new([predecessor; 32])),
        ..applicant(number, Some(key))
    }
}

#[test]
fn an_operators_certificate_for_new_hardware_changes_the_holder_at_its_first_use() {
    for (between, is_new_hardware) in [
        (BindingEvent::Close, false),
        (BindingEvent::Allow, true),
        (BindingEvent::Release, true),
    ] {
        let events = [
            BindingEvent::Record(applicant(9, Some("a"))),
            between,
            BindingEvent::Issue(applicant(2, Some("b"))),
            BindingEvent::Issue(applicant(3, Some("c"))),
        ];
        let issued = after(&events).unwrap();
        assert_eq!((issued.state, issued.to_retire.len()), (Held, 0));

        let certificates = [9, 2, 3].map(|number| CertificateId::new([number; 32]));
        let first_use = BindingEvent::FirstUse(applicant(3, Some("c")));
        let used = issued.decide(&first_use, &certificates, NOW).unwrap();
        assert_eq!(
            used.to_retire,
            Vec::from_iter(is_new_hardware.then_some(OLD_CERTIFICATE))
        );
    }
}

#[test]
fn a_renewal_stays_with_its_own_unit_while_a_replacement_is_pending() {
    let renew = |applicant| BindingEvent::Renew {
        applicant,
        is_superseded: false,
    };
    let events = [
        BindingEvent::Record(applicant(9, Some("old"))),
        BindingEvent::Allow,
        BindingEvent::Issue(applicant(2, Some("new"))),
        renew(renewal(3, "renewed-old", 9)),
        renew(renewal(4, "renewed-new", 2)),
    ];
    let id = |number| CertificateId::new([number; 32]);
    let first_use = BindingEvent::FirstUse(applicant(2, Some("new")));
    let used = after(&events)
        .unwrap()
        .decide(&first_use, &[9, 2, 3, 4].map(id), NOW);
    assert_eq!(used.unwrap().to_retire, [9, 3].map(id));
}

#[test]
fn a_withdrawn_successor_ends_the_replacement() {
    let events = [
        BindingEvent::Record(applicant(9, Some("a"))),
        BindingEvent::Allow,
        BindingEvent::Issue(applicant(2, Some("b"))),
        BindingEvent::Withdraw(Withdrawal {
            certificate: CertificateId::new([2; 32]),
            key: Some("b".to_owned()),
            is_revoked: true,
            frees_id: false,
        }),
        BindingEvent::Issue(applicant(3, Some("c"))),
    ];
    assert_eq!(after(&events).unwrap().successors, []);
}

#[test]
fn the_holder_uses_up_a_permission_and_keeps_its_other_certificates() {
    let events = [
        enroll(applicant(1, Some("a")), false),
        BindingEvent::Record(applicant(9, Some("second"))),
        BindingEvent::Allow,
        enroll(applicant(2, Some("a")), false),
    ];
    let binding = after(&events).unwrap();
    assert_eq!(binding.state, Held);
    assert!(!binding.must_retire(OLD_CERTIFICATE, Some(&"second".to_owned())));
    assert!(binding.must_retire(OLD_CERTIFICATE, Some(&"unknown".to_owned())));
}

#[test]
fn both_keys_of_an_unfinished_renewal_return() {
    let renewal = BindingEvent::Renew {
        applicant: applicant(2, Some("b")),
        is_superseded: false,
    };
    let renewed = after(&[enroll(applicant(1, Some("a")), false), renewal]).unwrap();
    let returns = |binding: &Binding, key| {
        let event = enroll(applicant(3, Some(key)), false);
        binding.decide(&event, &[], NOW).is_ok()
    };
    assert!(returns(&renewed, "a") && returns(&renewed, "b"));

    let retirement = BindingEvent::Withdraw(Withdrawal {
        certificate: CertificateId::new([1; 32]),
        key: Some("a".to_owned()),
        is_revoked: false,
        frees_id: false,
    });
    let finished = renewed.decide(&retirement, &[], NOW).unwrap();
    assert!(!returns(&finished, "a") && returns(&finished, "b"));
}

#[test]
fn a_record_without_a_binding_keeps_its_meaning() {
    let mut connected = record(None);
    connected.last_seen = Some(NOW);
    for (record, state) in [
        (record(None), Free),
        (connected, Held),
        (record(Some("allowed")), Open),
        (record(Some("2026-12-24T12:00:00Z")), Held),
        (record(Some("2026-12-24T12:00:00Z claim:c1")), Held),
    ] {
        let binding = Binding::default().resolve(Some(&record), &HolderEvidence::default());
        assert_eq!(binding.state, state, "{record:?}");
        assert!(binding.to_retire.is_empty());
    }
}

#[test]
fn the_connects_of_a_claim_take_the_id_only_from_others() {
    let mut record = record(None);
    record.last_seen = Some(NOW);
    record.attributes.unattached_use = Some(UnattachedUse::from_certificate_id("0123ab"));
    for (claim, state) in [(Some("0123ab"), Free), (Some("ffffff"), Held), (None, Held)] {
        let evidence = HolderEvidence {
            certified: None,
            claim: claim.map(str::to_owned),
        };
        assert_eq!(
            Binding::default().resolve(Some(&record), &evidence).state,
            state
        );
    }
}

#[test]
fn the_certificate_of_a_deleted_device_shows_no_holder() {
    let certificate = Certificate {
        origin: CertificateOrigin::Register,
        made_at: NOW,
        ..Certificate::from_id(OLD_CERTIFICATE, Status::Active)
    };
    let recreated = DeviceRecord::new(Kind::Device, NOW + Duration::from_mins(1));
    assert!(certificate.shows_holder(Some(&record(None)), NOW));
    assert!(!certificate.shows_holder(Some(&recreated), NOW));
    assert!(!certificate.shows_holder(None, NOW));
}

#[test]
fn a_plan_fails_if_the_device_connects_before_its_commit() {
    let mut record = record(None);
    let event = enroll(applicant(1, Some("a")), false);
    let evidence = HolderEvidence::default();
    let plan = BindRequest::plan(
        Binding::default(),
        Some(&record),
        evidence,
        event,
        None,
        &[],
        NOW,
    );
    let (request, planned) = plan.unwrap();
    assert_eq!(
        request.verify(Binding::default(), Some(&record), &[]),
        Some(planned)
    );

    record.last_seen = Some(NOW);
    assert_eq!(request.verify(Binding::default(), Some(&record), &[]), None);
}
