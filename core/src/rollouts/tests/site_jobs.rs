//! Firmware jobs that the cloud forwards to the device's site.

use super::{
    firmware::{firmware, superseding, with_value},
    *,
};
use crate::{
    catalog::{Change, Conditions, Decision, decide},
    device::Evidence,
    resource::{CLOUD_AUTHOR, Kind::Rollout},
    rollouts::localize_mirror,
};

struct Pair {
    cloud: Fixture,
    site: Fixture,
}

impl Pair {
    fn with_rollout(spec: &Value) -> Self {
        let mut cloud = Fixture::running("1");
        let record = cloud.rows.record.as_mut().unwrap();
        record.session = None;
        record.evidence = Evidence::Site;
        record.attributes.site = Some("hq".to_owned());
        cloud.start("r", spec);
        Self {
            cloud,
            site: Fixture::running("1"),
        }
    }

    fn with_started_job() -> Self {
        let mut pair = Self::with_rollout(&firmware("2"));
        pair.exchange();
        pair.site.job("start-next", "");
        assert_eq!(pair.exchange(), "in progress");
        pair
    }

    fn mirror(&mut self, rollout: &str) {
        let catalog = &self.cloud.defined.catalog;
        let rollout = catalog.rollout(&name(rollout)).unwrap();
        let spec = rollout.mirror_spec(&catalog.get(Rollout, &rollout.name).unwrap().spec);
        let change = Change {
            kind: Rollout,
            name: rollout.mirror_name(),
            verb: Verb::Replace(localize_mirror(&spec, Some("https://hq")).unwrap()),
            conditions: Conditions::default(),
            caller: CLOUD_AUTHOR.to_owned(),
        };
        let site = &mut self.site.defined;
        site.revision += 1;
        if let Decision::Put(resource) =
            decide(&site.catalog, &change, site.revision, site.now).unwrap()
        {
            site.catalog.put(Rollout, &change.name, Some(resource));
        }
    }

    fn fetch(&mut self, site: &str) -> Vec<SiteJob> {
        let reply = self
            .cloud
            .request(Request::FetchJobsForSite(site.to_owned()))
            .unwrap();
        let jobs = reply.executions.iter().map(|job| {
            self.mirror(job.name.as_str());
            SiteJob::new(
                job,
                self.cloud.rollouts.named(&job.name).unwrap(),
                self.cloud.defined.now,
            )
        });
        jobs.collect()
    }

    fn move_device(&mut self, site: &str) {
        self.cloud.rows.record.as_mut().unwrap().attributes.site = Some(site.to_owned());
        self.cloud.report_version("1");
    }

    /// Ends the job at the site without a report to the cloud.
    fn fail_at_site(&mut self) {
        let update = format!("{}/update", self.site.offered().as_str().unwrap());
        self.site.job(&update, r#"{"status":"FAILED"}"#);
    }

    fn adopt(&mut self, report: SiteReport) {
        self.cloud
            .request(Request::ReportOfSite("hq".to_owned(), Box::new(report)))
            .unwrap();
    }

    /// Returns the state in the cloud afterwards.
    fn exchange(&mut self) -> String {
        for job in self.fetch("hq") {
            let reply = self
                .site
                .request(Request::FollowCloud(Box::new(job.clone())))
                .unwrap();
            if let Some(report) = job.report(reply.executions.first()) {
                self.adopt(report);
            }
        }
        self.cloud.shown("r")
    }
}

#[test]
fn the_cloud_follows_the_attempts_at_the_site() {
    let mut spec = firmware("2");
    spec["retries"] = json!({"failed": 1});
    let mut pair = Pair::with_rollout(&spec);
    assert!(pair.fetch("other").is_empty());
    assert_eq!(pair.exchange(), "queued");

    let update = format!("{}/update", pair.site.offered().as_str().unwrap());
    pair.site.job(&update, r#"{"status":"FAILED"}"#);
    pair.exchange();
    assert_eq!(pair.exchange(), "queued");

    pair.site.job(&update, r#"{"status":"SUCCEEDED"}"#);
    pair.cloud.fail_over();
    assert_eq!(pair.exchange(), "in progress");
    pair.site.report_version("2");
    assert_eq!(pair.exchange(), "succeeded");
}

#[test]
fn urls_lead_to_the_site() {
    for action in [
        json!({"firmware": {"artifact": "2", "download_origin": "https://cloud"}}),
        json!({"job": {"document": {"help": "https://manual", "url": "https://cloud:8444${umbel:artifact:2}"}}}),
    ] {
        let mut pair = Pair::with_rollout(&json!({"action": action}));
        pair.exchange();
        let job = pair.site.job("$next/get", "");
        assert_eq!(
            job["execution"]["jobDocument"]["url"],
            "https://hq${umbel:artifact:2}"
        );
    }
}

#[test]
fn an_abort_cancels_only_a_job_that_the_device_has_not_started() {
    for expected in ["canceled", "in progress"] {
        let mut pair = Pair::with_rollout(&firmware("2"));
        pair.exchange();
        if expected != "canceled" {
            pair.site.job("start-next", "");
        }
        pair.cloud
            .defined
            .control(RolloutOperation::Abort(Cancel::Queued))
            .unwrap();
        assert_eq!(pair.exchange(), expected);
        assert_eq!(pair.site.offered().is_null(), expected == "canceled");
    }
}

#[test]
fn a_rollback_reaches_a_device_whose_bad_update_the_site_has_not_reported() {
    for cancel in [Cancel::Queued, Cancel::All] {
        let mut pair = Pair::with_rollout(&firmware("2"));
        pair.exchange();
        pair.site.install_next("2");

        let abort = RolloutOperation::Abort(cancel);
        pair.cloud.defined.control(abort).unwrap();
        pair.cloud.start("back", &firmware("1"));
        pair.exchange();
        pair.exchange();
        assert_eq!(pair.cloud.shown("back"), "queued", "{cancel:?}");
        pair.site.install_next("1");
        pair.exchange();
        assert_eq!(pair.cloud.shown("back"), "succeeded");
    }
}

#[test]
fn a_hotfix_wins_even_if_the_site_learned_of_it_first() {
    for is_started in [false, true] {
        let mut pair = Pair::with_rollout(&firmware("2"));
        pair.cloud.defined.put("hotfix", &superseding("3")).unwrap();
        pair.mirror("hotfix");
        pair.exchange();
        if is_started {
            pair.site.job("start-next", "");
        }

        pair.cloud.release("hotfix");
        if is_started {
            assert_eq!(pair.exchange(), "in progress");
            pair.site.install_next("2");
        } else {
            assert_eq!(pair.exchange(), "skipped SUPERSEDED");
        }
        pair.site.install_next("3");
    }
}

#[test]
fn the_job_of_an_older_site_is_rejected() {
    let mut pair = Pair::with_rollout(&firmware("2"));
    let commands = pair.cloud.request(Request::FetchForSite("hq".to_owned()));
    assert!(commands.unwrap().executions.is_empty());

    let report = pair.fetch("hq")[0].unsupported_report("hq");
    pair.adopt(report);
    assert_eq!(pair.cloud.shown("r"), "rejected SITE_TOO_OLD");
}

#[test]
fn a_device_that_starts_its_job_in_the_cloud_takes_it_from_the_site() {
    let mut pair = Pair::with_rollout(&firmware("2"));
    pair.exchange();
    pair.cloud
        .job("start-next", r#"{"statusDetails":{"site":"hq"}}"#);
    assert!(pair.fetch("hq").is_empty());
}

#[test]
fn a_late_job_of_the_cloud_keeps_the_hotfix_of_the_site() {
    for is_installed in [false, true] {
        let mut pair = Pair::with_rollout(&superseding("2"));
        pair.site.advance(MINUTE);
        pair.site.start("hotfix", &firmware("3"));
        if is_installed {
            pair.site.install_next("3");
        }

        pair.site.advance(MINUTE);
        assert_eq!(pair.exchange(), "skipped SUPERSEDED");
    }
}

#[test]
fn a_site_skips_a_device_whose_new_version_the_cloud_has_not_seen() {
    let mut pair = Pair::with_rollout(&firmware("2"));
    pair.site.report_version("3");
    assert_eq!(pair.exchange(), "skipped VERSION_CHANGED");
}

#[test]
fn a_fetched_job_follows_its_device_to_another_site_and_back() {
    let mut pair = Pair::with_rollout(&firmware("2"));
    pair.exchange();
    pair.move_device("depot");
    assert!(pair.fetch("hq").is_empty());
    assert_eq!(pair.fetch("depot").len(), 1);

    pair.fail_at_site();
    pair.move_device("hq");
    assert_eq!(pair.exchange(), "queued");
}

#[test]
fn a_started_job_starts_again_after_a_move_without_a_report_of_the_old_site() {
    let mut pair = Pair::with_started_job();
    pair.move_device("depot");
    assert_eq!(pair.cloud.shown("r"), "queued");
    assert_eq!(pair.fetch("depot").len(), 1);
}

#[test]
fn a_fetched_job_follows_its_device_to_the_cloud() {
    let mut pair = Pair::with_rollout(&firmware("2"));
    pair.exchange();
    pair.cloud.rows.record.as_mut().unwrap().attributes.site = None;
    pair.cloud.report_version("1");

    pair.site.rows.record = None;
    assert_eq!(pair.exchange(), "queued");
    pair.cloud.install_next("2");
}

#[test]
fn a_rollback_reaches_a_device_that_moves_during_its_aborted_update() {
    for cancel in [Cancel::Queued, Cancel::All] {
        let mut pair = Pair::with_started_job();
        let abort = RolloutOperation::Abort(cancel);
        pair.cloud.defined.control(abort).unwrap();
        pair.move_device("depot");
        assert_eq!(pair.cloud.shown("r"), "canceled INTERRUPTED");

        pair.cloud.start("back", &firmware("1"));
        assert_eq!(pair.fetch("depot").len(), 1);
    }
}

#[test]
fn a_job_that_started_in_the_cloud_follows_its_device_to_a_site() {
    let mut pair = Pair::with_rollout(&firmware("2"));
    pair.cloud.job("start-next", "");
    pair.cloud.advance(MINUTE);
    pair.cloud.rows.record.as_mut().unwrap().since = pair.cloud.defined.now;
    pair.move_device("hq");

    assert_eq!(pair.exchange(), "queued");
    pair.site.install_next("2");
}

#[test]
fn a_spare_gets_the_started_job_of_its_predecessor_only_from_a_running_rollout() {
    for is_aborted in [false, true] {
        let mut pair = Pair::with_started_job();
        if is_aborted {
            let abort = RolloutOperation::Abort(Cancel::Queued);
            pair.cloud.defined.control(abort).unwrap();
        }

        pair.site.replace_hardware("1");
        assert!(pair.site.offered().is_null());
        pair.exchange();
        pair.exchange();
        assert_eq!(pair.site.offered().is_null(), is_aborted);
    }
}

#[test]
fn a_restored_cloud_does_not_get_the_result_of_a_forgotten_attempt() {
    for (delay, expected) in [(Duration::ZERO, "failed"), (MINUTE, "queued")] {
        let mut pair = Pair::with_rollout(&firmware("2"));
        let backup = pair.cloud.rows.executions.clone();
        pair.exchange();
        pair.fail_at_site();

        pair.cloud.rows.executions = backup;
        for execution in pair.cloud.rows.executions.values_mut() {
            execution.queued_at = pair.cloud.defined.now + delay;
        }
        pair.cloud.fail_over();
        assert_eq!(pair.exchange(), expected);
    }
}

#[test]
fn a_site_does_not_downgrade_although_its_mirror_has_only_the_fields_of_0_4() {
    let mut pair = Pair::with_rollout(&with_value("downgrade", false));
    let catalog = &pair.cloud.defined.catalog;
    let rollout = catalog.rollout(&name("r")).unwrap();
    let spec = rollout.mirror_spec(&catalog.get(Rollout, &rollout.name).unwrap().spec);
    assert_eq!(
        serde_json::from_str::<Value>(&spec).unwrap()["action"]["firmware"],
        json!({"artifact": "2", "trust_status": true})
    );

    // The cloud has not yet seen the result of the site's own, older rollout.
    pair.site.start("local", &firmware("3"));
    pair.site.install_next("3");
    assert_eq!(pair.exchange(), "skipped VERSION_CHANGED");
}

#[test]
fn the_cloud_tells_an_old_version_from_a_fallback_at_the_site() {
    let mut pair = Pair::with_rollout(&firmware("2"));
    pair.exchange();
    pair.site.install_next("2");
    assert_eq!(pair.exchange(), "succeeded");
    pair.cloud.fail_over();
    assert_eq!(pair.cloud.shown("r"), "succeeded");

    pair.cloud.report_version("1");
    assert_eq!(pair.cloud.shown("r"), "failed VERSION_NOT_KEPT");
}
