use std::time::Duration;

use super::{
    properties::{Cluster, settle},
    *,
};
use crate::{
    certificates::{Certificate, Status},
    device::{Attributes, DeviceRecord, Kind},
    time::Timestamp,
    topic::Verb,
};

const fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

/// Both ends with the same document.
fn in_step(state: &str) -> (Cluster, Cluster) {
    let (mut site, mut cloud) = (Cluster::new(End::Site), Cluster::new(End::Cloud));
    assert!(site.ask(Verb::Update, state));
    settle(&mut site, &mut cloud);
    (site, cloud)
}

fn merged(mine: &Replica, theirs: &Replica) -> Reconciled {
    let terms = Terms {
        end: End::Cloud,
        now: at(1),
        admits: &|_, _| true,
        fits: &|_| true,
    };
    reconcile(mine, theirs, &terms)
}

fn written(content: &Content, end: End, now: u64) -> Replica {
    let mut replica = Replica::default();
    assert!(replica.observe(Some(content), end, at(now)));
    replica
}

#[test]
fn the_later_write_wins_its_member_and_the_other_members_are_kept() {
    let (mut site, mut cloud) = in_step(r#"{"desired":{"mode":"off"}}"#);
    cloud.ask(Verb::Update, r#"{"desired":{"mode":"day","a":1}}"#);
    site.now += 5_000;
    site.ask(Verb::Update, r#"{"desired":{"mode":"night","b":2}}"#);
    settle(&mut site, &mut cloud);
    assert_eq!(
        cloud.state(),
        Some([Some(r#"{"a":1,"b":2,"mode":"night"}"#), None])
    );
    let [clash] = cloud.log.as_slice() else {
        panic!("{:?}", cloud.log)
    };
    assert_eq!(
        (clash.member.as_str(), clash.kept.end),
        ("/desired/mode", End::Site)
    );
    assert_eq!(clash.lost.value.as_deref(), Some(r#""day""#));
}

#[test]
fn who_writes_a_desired_value_again_wins_and_a_repeated_report_does_not_travel() {
    let (mut site, mut cloud) = in_step(r#"{"desired":{"on":true},"reported":{"t":1}}"#);
    site.now += 5_000;
    site.ask(Verb::Update, r#"{"reported":{"t":1}}"#);
    assert_eq!(settle(&mut site, &mut cloud), 0);
    cloud.ask(Verb::Update, r#"{"desired":{"on":false}}"#);
    site.ask(Verb::Update, r#"{"desired":{"on":true}}"#);
    settle(&mut site, &mut cloud);
    assert_eq!(cloud.state().unwrap()[0], Some(r#"{"on":true}"#));
}

#[test]
fn a_write_after_a_deletion_keeps_the_whole_item_and_one_before_it_goes_with_it() {
    for (lead, is_there) in [(9_000, true), (0, false)] {
        let (mut site, mut cloud) = in_step(r#"{"desired":{"a":1}}"#);
        cloud.now += 3_000;
        cloud.ask(Verb::Delete, "null");
        site.now += lead;
        site.ask(Verb::Update, r#"{"reported":{"b":2}}"#);
        settle(&mut site, &mut cloud);
        let whole = [Some(r#"{"a":1}"#), Some(r#"{"b":2}"#)];
        assert_eq!(site.state(), is_there.then_some(whole));
        assert_eq!(cloud.log.len(), 1);
    }
}

#[test]
fn an_end_that_was_restored_gets_back_what_it_lost_and_keeps_what_it_wrote_since() {
    let (mut site, mut cloud) = in_step(r#"{"desired":{"a":1}}"#);
    let backup = (site.shadow.clone(), site.replica.clone());
    site.ask(Verb::Update, r#"{"desired":{"a":2,"b":2}}"#);
    settle(&mut site, &mut cloud);
    (site.shadow, site.replica) = backup;
    site.ask(Verb::Update, r#"{"desired":{"c":3}}"#);
    settle(&mut site, &mut cloud);
    assert_eq!(site.state(), Some([Some(r#"{"a":2,"b":2,"c":3}"#), None]));
}

#[test]
fn members_that_come_and_go_leave_a_bounded_trace_and_do_not_come_back() {
    let (mut site, mut cloud) = in_step(r#"{"reported":{"k0":0}}"#);
    for key in 0..1_000 {
        let state = format!(r#"{{"reported":{{"k{key}":null,"k{}":0}}}}"#, key + 1);
        site.ask(Verb::Update, &state);
    }
    assert!(site.replica.weight() < 8_000);
    cloud.ask(Verb::Update, r#"{"desired":{"a":1}}"#);
    settle(&mut site, &mut cloud);
    assert_eq!(
        cloud.state(),
        Some([Some(r#"{"a":1}"#), Some(r#"{"k1000":0}"#)])
    );
}

#[test]
fn a_removal_that_is_not_admitted_is_undone_and_stands_in_the_log() {
    let terms = Terms {
        end: End::Cloud,
        now: at(5_000),
        admits: &|_, text| text.is_some(),
        fits: &|_| true,
    };
    for is_made_anew in [false, true] {
        let cloud = written(&content::of_whole(&true, None), End::Cloud, 1_000);
        let mut site = cloud.clone();
        if is_made_anew {
            site.observe(None, End::Site, at(2_000));
        }
        site.observe(Some(&Content::new()), End::Site, at(3_000));
        let Reconciled { replica, clashes } = reconcile(&cloud, &site, &terms);
        assert_eq!(
            content::whole::<bool>(&replica.content().unwrap()),
            Some(true)
        );
        let [clash] = clashes.as_slice() else {
            panic!("{clashes:?}")
        };
        assert_eq!((clash.why, clash.lost.end), (Why::Refused, End::Site));
        assert_eq!(merged(&site, &replica).replica, replica);
    }
}

#[test]
fn what_won_against_a_deletion_is_told_from_what_was_made_anew_after_it() {
    let [old, new] = [1, 2].map(|value| content::of_whole(&value, None));
    let before = written(&old, End::Site, 1_000);
    let (mut deleted, mut changed) = (before.clone(), before.clone());
    deleted.observe(None, End::Cloud, at(2_000));
    changed.observe(Some(&new), End::Site, at(3_000));
    let winner = merged(&changed, &deleted).replica;
    assert!(winner.has_seen(&deleted) && winner.has_outlived(&deleted));
    let retracted = retract(&deleted, &winner, at(2_500)).replica;
    assert!(!merged(&winner, &retracted).replica.exists());
    let mut remade = merged(&before, &deleted).replica;
    remade.observe(Some(&new), End::Site, at(3_000));
    assert!(!remade.has_outlived(&deleted));
}

#[test]
fn a_record_comes_back_from_its_members() {
    let patch = r#"{"type":"cam","region":"eu","groups":["a","b"],"maintenance":true,"tags":{"x/y":"1"},"attributes":{"k":"\"v\""},
        "location":{"zone":"hall","floor":"G","description":"left","gps":{"lat":52.5200066,"lng":-13.404954}}}"#;
    let mut record = DeviceRecord::new(Kind::Device, at(1));
    record.attributes = Attributes::default().patched(&patch.into()).unwrap();
    record.listed = true;
    let members = content::of_record(&record);
    assert_eq!(content::record(&members), Some((record.attributes, true)));
    assert!(!content::is_of_record("/site", r#""elsewhere""#));
    assert!(!content::is_of_record("/tags/a", "1"));
    for (path, text) in [
        ("/other/a", "1"),
        ("/desired/a", r#"{"b":null}"#),
        ("/desired", "1"),
    ] {
        assert!(!content::is_of_shadow(path, text), "{path}");
    }
}

#[test]
fn a_revocation_wins_against_whatever_was_said_later() {
    let said = |status, now| {
        let mut certificate = Certificate::unseen(CertificateId::new([7; 32]), status);
        certificate.changed_at = at(now);
        content::of_certificate(&certificate)
    };
    let revoked = written(&said(Status::Revoked, 1_000), End::Site, 1_000);
    let active = written(&said(Status::Active, 9_000), End::Cloud, 9_000);
    let Reconciled {
        replica,
        mut clashes,
    } = merged(&active, &revoked);
    let content = replica.content().unwrap();
    assert_eq!(
        content::certificate(&content),
        Some((Status::Revoked, None))
    );
    let item = Item::Certificate(None, CertificateId::new([7; 32]));
    assert_eq!(
        Conflict::new(&item, clashes.remove(0), at(9)).clash.why,
        Why::Revoked
    );
}

#[test]
fn the_log_has_no_entry_of_a_list_in_it() {
    let [one, other] = [("c2VjcmV0", End::Site), ("b3RoZXI=", End::Cloud)]
        .map(|(face, end)| written(&content::of_whole(&face, None), end, 1_000));
    let item = Item::Entry("faces".to_owned(), "ada".to_owned());
    let conflict = Conflict::new(&item, merged(&one, &other).clashes.remove(0), at(9));
    let all = format!("{conflict:?}");
    assert!(all.contains("fingerprint") && !all.contains("c2VjcmV0") && !all.contains("b3RoZXI"));
}

#[test]
fn the_cloud_notices_an_end_that_went_back_and_takes_a_lost_answer_for_none() {
    let invitation = Some(Invitation {
        digest: [1; 32],
        expires_at: at(100),
    });
    let role = Role::Cloud {
        invitation,
        credential: None,
    };
    let mut link = Link::new(role, at(1));
    assert!(!link.admit(&[2; 32], [3; 32], at(2)) && !link.admit(&[1; 32], [3; 32], at(100)));
    assert!(link.admit(&[1; 32], [3; 32], at(2)) && link.knows(&[3; 32]));
    let mut begins_anew = |number, restores| {
        let before = link.generation;
        let greeting = Greeting {
            number,
            restores,
            pace: Pace::default(),
            now: at(3),
            waiting: 0,
            last_error: None,
        };
        link.answer(&greeting, 0, at(3));
        link.generation != before
    };
    assert!(
        ![0, 1, 1, 2, 3]
            .into_iter()
            .any(|number| begins_anew(number, 5))
    );
    assert!(begins_anew(2, 5), "the site went back");
    assert!(begins_anew(9, 5), "the cloud went back");
    assert!(begins_anew(10, 6), "the site was restored");
    assert!(!link.admit(&[1; 32], [4; 32], at(4)), "the token is spent");
    let state = |minutes| link.state(Backlog::default(), at(3) + Duration::from_mins(minutes));
    assert_eq!((state(15), state(16)), (State::Connected, State::Silent));
}
