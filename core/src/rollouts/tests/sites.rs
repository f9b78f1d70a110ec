//! Commands that the cloud forwards to the device's site.

use super::*;
use crate::device::Evidence;

/// A cloud that knows the device from its site, and that site with the device connected.
fn pair() -> (Fixture, Fixture) {
    let mut cloud = Fixture::new();
    let record = cloud.rows.record.as_mut().unwrap();
    (record.session, record.evidence) = (None, Evidence::Site);
    record.attributes.site = Some("hq".to_owned());
    (cloud, Fixture::new())
}

fn fetch(cloud: &mut Fixture, site: &str) -> Vec<SiteCommand> {
    let reply = cloud
        .request(Request::FetchForSite(site.to_owned()))
        .unwrap();
    let convert = |execution| SiteCommand::new(execution, cloud.defined.now).unwrap();
    reply.executions.iter().map(convert).collect()
}

fn run(site: &mut Fixture, command: &SiteCommand) -> Option<SiteReport> {
    let mut send = |request| {
        site.request(request)
            .map(|mut reply| reply.executions.remove(0))
    };
    let mut outcome = send(command.request());
    if let Some(cancel) = outcome
        .as_ref()
        .ok()
        .and_then(|execution| command.cancellation(execution))
    {
        outcome = send(cancel);
    }
    command.report(outcome)
}

fn adopt(cloud: &mut Fixture, site: &str, report: SiteReport) {
    let request = Request::ReportOfSite(site.to_owned(), Box::new(report));
    cloud.request(request).unwrap();
}

/// Returns the status in the cloud afterwards.
fn exchange(cloud: &mut Fixture, site: &mut Fixture) -> Status {
    for command in fetch(cloud, "hq") {
        if let Some(report) = run(site, &command) {
            adopt(cloud, "hq", report);
        }
    }
    cloud.first().0
}

fn cancel(cloud: &mut Fixture) -> Status {
    let request = Request::Cancel {
        source: Source::Command(name("c")),
        force: false,
        expected_version: None,
        details: None,
    };
    cloud.request(request).unwrap().executions[0].status
}

fn invoked() -> (Fixture, Fixture) {
    let (mut cloud, site) = pair();
    cloud.invoke("c", Delivery::UntilAnswered).unwrap();
    (cloud, site)
}

fn disconnect(site: &mut Fixture) {
    site.rows.record.as_mut().unwrap().session = None;
}

#[test]
fn a_command_follows_the_status_at_the_site_and_a_lost_report_repeats_nothing() {
    let (mut cloud, mut site) = invoked();
    assert!(fetch(&mut cloud, "other").is_empty());
    let lost_report = run(&mut site, &fetch(&mut cloud, "hq")[0]).unwrap();
    adopt(&mut cloud, "other", lost_report);
    cloud.fail_over();
    assert_eq!(cloud.first().0, Status::Queued);
    assert_eq!(exchange(&mut cloud, &mut site), Status::Sent);
    assert_eq!((cloud.published.len(), site.published.len()), (0, 1));
    let id = site.rows.executions.values().next().unwrap().name.clone();
    for (status_name, status) in [
        ("IN_PROGRESS", Status::InProgress),
        ("SUCCEEDED", Status::Succeeded),
    ] {
        site.respond(id.as_str(), status_name).unwrap();
        assert_eq!(exchange(&mut cloud, &mut site), status);
    }
    assert!(fetch(&mut cloud, "hq").is_empty());
}

#[test]
fn the_cloud_cancels_or_expires_only_what_the_site_has_not_fetched() {
    let (mut cloud, _) = invoked();
    assert_eq!(cancel(&mut cloud), Status::Canceled);
    let (mut cloud, _) = invoked();
    cloud.advance(10 * MINUTE);
    assert_eq!(cloud.first().0, Status::Expired);

    let (mut cloud, _) = invoked();
    fetch(&mut cloud, "hq");
    assert_eq!(cancel(&mut cloud), Status::Queued);
    cloud.advance(60 * MINUTE);
    assert_eq!(cloud.first().0, Status::Queued);
    cloud.advance(24 * 60 * MINUTE);
    assert_eq!(cloud.first().0, Status::TimedOut);
}

#[test]
fn a_site_does_not_start_a_command_that_was_canceled_or_expired_on_its_way() {
    for expected in [Status::Canceled, Status::Expired] {
        let (mut cloud, mut site) = invoked();
        fetch(&mut cloud, "hq");
        if expected == Status::Canceled {
            cancel(&mut cloud);
        } else {
            cloud.advance(10 * MINUTE);
        }
        assert_eq!(exchange(&mut cloud, &mut site), expected);
        assert!(site.rows.executions.is_empty());
    }
}

#[test]
fn an_abort_cancels_a_command_that_waits_at_the_site() {
    let (mut cloud, mut site) = pair();
    disconnect(&mut site);
    cloud.start("r", &json!({"action": {"command": {"name": "reboot"}}}));
    assert_eq!(exchange(&mut cloud, &mut site), Status::Queued);
    cloud
        .defined
        .control(RolloutOperation::Abort(Cancel::Queued))
        .unwrap();
    cloud.advance(Duration::ZERO);
    assert_eq!(cloud.first().0, Status::Queued);
    assert_eq!(exchange(&mut cloud, &mut site), Status::Canceled);
    assert_eq!(site.first().0, Status::Canceled);
}

#[test]
fn a_command_that_the_site_has_sent_meanwhile_is_not_shown_as_canceled() {
    let (mut cloud, mut site) = invoked();
    run(&mut site, &fetch(&mut cloud, "hq")[0]);
    cancel(&mut cloud);
    assert_eq!(exchange(&mut cloud, &mut site), Status::Sent);
}

#[test]
fn a_replaced_site_does_not_repeat_a_confirmed_command() {
    let (mut cloud, mut site) = invoked();
    exchange(&mut cloud, &mut site);
    let mut replaced = Fixture::new();
    assert_eq!(exchange(&mut cloud, &mut replaced), Status::Failed);
    assert!(replaced.published.is_empty());
}

#[test]
fn the_cloud_sends_a_command_itself_when_the_device_connects_there_first() {
    let (mut cloud, site) = invoked();
    cloud.rows.record = site.rows.record;
    cloud
        .tracker
        .on_activity(&d(), Activity::Connected, cloud.defined.now);
    cloud.advance(Duration::from_secs(1));
    assert_eq!((cloud.first().0, cloud.published.len()), (Status::Sent, 1));
    assert!(fetch(&mut cloud, "hq").is_empty());
}

#[test]
fn a_fetched_command_of_a_deleted_device_waits_for_the_report_of_the_site() {
    let (mut cloud, mut site) = invoked();
    exchange(&mut cloud, &mut site);
    cloud.rows.record = None;
    cloud
        .tracker
        .on_activity(&d(), Activity::Record, cloud.defined.now);
    cloud.advance(MINUTE);
    assert_eq!(cloud.first().0, Status::Sent);
    let id = site.rows.executions.values().next().unwrap().name.clone();
    site.respond(id.as_str(), "SUCCEEDED").unwrap();
    assert_eq!(exchange(&mut cloud, &mut site), Status::Succeeded);
}
