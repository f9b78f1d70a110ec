//! An edge site protects the IDs and the shadows of its devices, although it learns late what the cloud knows.

use serde_json::{Map, Value, json};
use umbel_tests::eventually;

use super::{
    fleet::Fleet,
    grants::put_spec,
    group_policies::restrict_shared_certificate,
    protected_shadows::{SETTING, delete, heartbeat},
};

/// Starts a cloud and its site `hq`, which has received the device `hq-door`.
fn start_cloud_and_site(sections: &str) -> (Fleet, Fleet) {
    let cloud = Fleet::start_with(sections);
    let site = Fleet::start_with(sections);
    link(&cloud, &site);
    (cloud, site)
}

fn link(cloud: &Fleet, site: &Fleet) {
    site.admin_request("DELETE", "devices/hq-door", &Value::Null);

    let port = cloud.node.listener_address("api").port();
    let request = json!({"urls": [format!("https://localhost:{port}")]});
    let token = cloud.admin_request("POST", "sites/hq/link/token", &request);
    eventually("the site joins", || {
        let body = json!({"token": token["token"]});
        let response = site.request_as(&site.admin, "POST", "site-links", &body);
        (response.status < 300).then_some(())
    });
    eventually("the site has the device", || {
        (site.get(&site.admin, "devices/hq-door").status == 200).then_some(())
    });
}

/// Runs exchanges until neither side has anything to send.
fn sync(cloud: &Fleet, site: &Fleet) {
    eventually("both sides have sent their changes", || {
        site.request_as(&site.admin, "POST", "sites/hq/link/sync", &Value::Null);
        let is_idle = |side: &Fleet| side.get(&side.admin, "sites/hq/link").json()["to_send"] == 0;
        (is_idle(cloud) && is_idle(site)).then_some(())
    });
}

#[test]
fn an_edge_site_protects_a_device_that_is_in_service_in_the_cloud() {
    let (cloud, site) = start_cloud_and_site("");
    let station = site.token_for("station", &["devices", "certificates"]);
    cloud.admin_request("PUT", "devices/edited", &json!({"site": "hq"}));
    sync(&cloud, &site);

    for device in ["hq-door", "moved", "edited"] {
        cloud.put_in_service(device);
    }
    site.admin_request("PATCH", "devices/edited", &json!({"region": "north"}));
    cloud.admin_request("PATCH", "devices/moved", &json!({"site": "hq"}));
    sync(&cloud, &site);
    for device in ["hq-door", "moved", "edited"] {
        assert_eq!(site.enroll(&station, device).unwrap_err(), 403, "{device}");
        let record = site.get(&site.admin, &format!("devices/{device}")).json();
        assert_eq!(record["state"], "never");
    }

    site.admin_request("DELETE", "devices/edited", &Value::Null);
    site.admin_request("PUT", "devices/edited", &json!({}));
    sync(&cloud, &site);
    cloud.admin_request("PATCH", "devices/edited", &json!({"region": "south"}));
    cloud.admin_request("DELETE", "devices/moved", &Value::Null);
    cloud.admin_request("PUT", "devices/moved", &json!({"site": "hq"}));
    sync(&cloud, &site);
    site.enroll(&station, "moved").unwrap();
    site.enroll(&station, "edited").unwrap();
}

#[test]
fn a_replacement_at_an_edge_site_can_enroll_until_it_is_in_service_in_the_cloud() {
    let (cloud, site) = start_cloud_and_site("");
    let station = site.token_for("station", &["devices", "certificates"]);
    site.put_in_service("hq-door");
    sync(&cloud, &site);

    site.admin_request("DELETE", "devices/hq-door", &Value::Null);
    site.admin_request("PUT", "devices/hq-door", &json!({"region": "north"}));
    sync(&cloud, &site);
    cloud.admin_request("PATCH", "devices/hq-door", &json!({"region": "south"}));
    sync(&cloud, &site);
    site.enroll(&station, "hq-door").unwrap();

    cloud.admin_request("DELETE", "devices/hq-door", &Value::Null);
    cloud.admin_request("PUT", "devices/hq-door", &json!({"site": "hq"}));
    sync(&cloud, &site);
    cloud.put_in_service("hq-door");
    sync(&cloud, &site);
    assert_eq!(site.enroll(&station, "hq-door").unwrap_err(), 403);
}

#[test]
fn a_device_stays_protected_if_its_deletion_at_an_edge_site_loses_a_conflict() {
    let (cloud, site) = start_cloud_and_site("");
    let station = site.token_for("station", &["devices", "certificates"]);
    site.put_in_service("hq-door");
    sync(&cloud, &site);

    site.admin_request("DELETE", "devices/hq-door", &Value::Null);
    cloud.admin_request("PATCH", "devices/hq-door", &json!({"region": "north"}));
    sync(&cloud, &site);
    assert_eq!(site.enroll(&station, "hq-door").unwrap_err(), 403);
}

#[test]
fn removing_many_tags_does_not_count_as_a_replacement() {
    let (cloud, site) = start_cloud_and_site("");
    let station = site.token_for("station", &["devices", "certificates"]);
    sync(&cloud, &site);
    cloud.put_in_service("hq-door");

    for round in 0..7 {
        let tags: Map<_, _> = (0..20)
            .map(|number| (format!("tag-{round}-{number}"), "on".into()))
            .collect();
        site.admin_request("PUT", "devices/hq-door", &json!({"tags": tags}));
    }
    site.admin_request("PUT", "devices/hq-door", &json!({}));
    sync(&cloud, &site);
    assert_eq!(site.enroll(&station, "hq-door").unwrap_err(), 403);
}

#[test]
fn a_device_that_moves_before_its_site_reports_it_is_in_service() {
    let (cloud, site) = start_cloud_and_site("");
    let station = cloud.token_for("station", &["devices", "certificates"]);
    let doors: Vec<_> = (0..8).map(|number| format!("door-{number}")).collect();
    for door in doors.iter().map(String::as_str).chain(["unused"]) {
        cloud.admin_request("PUT", &format!("devices/{door}"), &json!({"site": "hq"}));
    }
    sync(&cloud, &site);

    // A backlog of more than one batch.
    for number in 0..400 {
        site.admin_request("PUT", &format!("devices/lamp-{number}"), &json!({}));
    }
    for door in &doors {
        site.put_in_service(door);
    }
    for door in doors.iter().map(String::as_str).chain(["unused"]) {
        cloud.admin_request("PATCH", &format!("devices/{door}"), &json!({"site": null}));
    }
    sync(&cloud, &site);

    for door in &doors {
        let path = format!("devices/{door}");
        assert_eq!(site.get(&site.admin, &path).status, 404, "{door}");
        assert_eq!(cloud.enroll(&station, door).unwrap_err(), 403, "{door}");
    }
    cloud.enroll(&station, "unused").unwrap();
}

#[test]
fn the_status_of_a_certificate_reaches_the_former_site_of_its_device() {
    let (cloud, site) = start_cloud_and_site("");
    let station = site.token_for("station", &["devices", "certificates"]);
    let path = format!("certificates/{}", site.enroll(&station, "door").unwrap().id);
    sync(&cloud, &site);
    cloud.admin_request("PATCH", "devices/door", &json!({"site": null}));
    sync(&cloud, &site);

    for (verb, status) in [
        ("deactivate", "inactive"),
        ("activate", "active"),
        ("revoke", "revoked"),
    ] {
        cloud.admin_request("POST", &format!("{path}/{verb}"), &json!({}));
        sync(&cloud, &site);
        assert_eq!(site.get(&site.admin, &path).json()["status"], status);
    }

    // The device has connected at its former site again.
    site.admin_request("PUT", "devices/door", &json!({}));
    assert_eq!(site.enroll(&site.admin, "door").unwrap_err(), 409);
    let ban = json!({"until": "2099-01-01T00:00:00Z"});
    cloud.admin_request("POST", "devices/door/certificates/revoke", &ban);
    sync(&cloud, &site);
    assert!(site.get(&site.admin, "devices/door").json()["blocked_until"].is_string());
}

#[test]
fn a_former_site_names_the_new_site_of_an_id() {
    let (cloud, site) = start_cloud_and_site("");
    cloud.admin_request("PATCH", "devices/hq-door", &json!({"site": "depot"}));
    sync(&cloud, &site);

    let body = json!({"device_id": "hq-door", "csr": site.csr});
    let refusal = site.request_as(&site.admin, "POST", "devices/register", &body);
    assert_eq!(refusal.status, 409);
    assert!(
        refusal.text().contains("to the site `depot`"),
        "{refusal:?}"
    );

    cloud.admin_request("PATCH", "devices/hq-door", &json!({"site": "hq"}));
    sync(&cloud, &site);
    site.enroll(&site.admin, "hq-door").unwrap();
}

#[test]
fn a_new_site_learns_the_key_of_an_expired_certificate() {
    let (cloud, site) = start_cloud_and_site("");
    let body = json!({"device_id": "shelved", "csr": cloud.csr});
    cloud.admin_request("POST", "devices/register?valid_for=1s", &body);
    cloud.put_in_service("shelved");
    let binding = cloud.get(&cloud.admin, "devices/shelved/binding").json();
    let path = format!(
        "certificates/{}",
        binding["certificate_id"].as_str().unwrap()
    );
    let expiry = cloud.get(&cloud.admin, &path).json()["not_after"].clone();
    eventually("the certificate has expired", || {
        (super::client::now().rfc3339().as_str() > expiry.as_str()?).then_some(())
    });

    cloud.admin_request("PATCH", "devices/shelved", &json!({"site": "hq"}));
    sync(&cloud, &site);
    let at_site = site.get(&site.admin, "devices/shelved/binding").json();
    assert_eq!(at_site["keys"], binding["keys"]);
}

#[test]
fn a_device_returns_to_its_site_without_a_block_that_was_lifted_meanwhile() {
    let (cloud, site) = start_cloud_and_site("");
    let is_blocked_at_site =
        || site.get(&site.admin, "devices/hq-door").json()["blocked_until"].is_string();
    let ban = json!({"until": "2099-01-01T00:00:00Z"});
    cloud.admin_request("POST", "devices/hq-door/certificates/revoke", &ban);
    sync(&cloud, &site);
    assert!(is_blocked_at_site());

    cloud.admin_request("PATCH", "devices/hq-door", &json!({"site": null}));
    sync(&cloud, &site);
    cloud.admin_request("POST", "devices/hq-door/certificates/readmit", &json!({}));
    cloud.admin_request("PATCH", "devices/hq-door", &json!({"site": "hq"}));
    sync(&cloud, &site);
    assert_eq!(site.get(&site.admin, "devices/hq-door").status, 200);
    assert!(!is_blocked_at_site());
}

#[test]
fn a_device_returns_with_the_restrictions_of_both_sides() {
    let (cloud, site) = start_cloud_and_site("");
    let station = site.token_for("station", &["devices", "certificates"]);
    let [path, revoked] = ["door", "gate"]
        .map(|device| format!("certificates/{}", site.enroll(&station, device).unwrap().id));
    sync(&cloud, &site);
    let ban = json!({"until": "2099-01-01T00:00:00Z"});
    cloud.admin_request("POST", "devices/hq-door/certificates/revoke", &ban);
    cloud.admin_request("POST", &format!("{path}/deactivate"), &json!({}));
    let move_to = |target: Value| {
        sync(&cloud, &site);
        for device in ["devices/door", "devices/gate", "devices/hq-door"] {
            cloud.admin_request("PATCH", device, &json!({"site": target}));
        }
        sync(&cloud, &site);
    };

    move_to(Value::Null);
    site.admin_request("POST", "devices/hq-door/certificates/readmit", &json!({}));
    site.admin_request("POST", &format!("{path}/activate"), &json!({}));
    site.admin_request("POST", &format!("{revoked}/revoke"), &json!({}));
    move_to("hq".into());
    for side in [&cloud, &site] {
        assert!(side.get(&side.admin, "devices/hq-door").json()["blocked_until"].is_string());
        assert_eq!(side.get(&side.admin, &path).json()["status"], "inactive");
        assert_eq!(side.get(&side.admin, &revoked).json()["status"], "revoked");
    }
}

#[test]
fn an_edit_at_a_site_does_not_put_a_recreated_device_in_service() {
    let (cloud, site) = start_cloud_and_site("");
    let station = cloud.token_for("station", &["devices", "certificates"]);
    site.put_in_service("hq-door");
    sync(&cloud, &site);

    cloud.admin_request("DELETE", "devices/hq-door", &Value::Null);
    cloud.admin_request("PUT", "devices/hq-door", &json!({"site": "hq"}));
    sync(&cloud, &site);
    site.admin_request("PATCH", "devices/hq-door", &json!({"region": "north"}));
    sync(&cloud, &site);
    cloud.enroll(&station, "hq-door").unwrap();
}

#[test]
fn the_cloud_shows_the_presence_of_a_site_device_after_it_recreates_the_record() {
    let (cloud, site) = start_cloud_and_site("");
    let _session = site.connect("door");
    let in_cloud = || cloud.get(&cloud.admin, "devices/door").json();
    sync(&cloud, &site);
    assert_eq!(in_cloud()["state"], "online");

    cloud.admin_request("DELETE", "devices/door", &Value::Null);
    cloud.admin_request("PUT", "devices/door", &json!({"site": "hq"}));
    sync(&cloud, &site);
    assert_eq!(in_cloud()["state"], "online");
}

#[test]
fn a_report_about_another_device_does_not_block_an_enrollment_in_the_cloud() {
    let (cloud, site) = start_cloud_and_site("");
    let station = cloud.token_for("station", &["devices", "certificates"]);
    sync(&cloud, &site);

    cloud.admin_request("PUT", "devices/foreign", &json!({}));
    site.put_in_service("foreign");
    site.put_in_service("hq-door");
    cloud.admin_request("PATCH", "devices/hq-door", &json!({"site": null}));
    cloud.admin_request("DELETE", "devices/hq-door", &Value::Null);
    cloud.admin_request("PUT", "devices/hq-door", &json!({}));
    sync(&cloud, &site);

    for device in ["foreign", "hq-door"] {
        let record = cloud.get(&cloud.admin, &format!("devices/{device}")).json();
        assert_eq!(record["last_seen"], Value::Null, "{device}");
        cloud.enroll(&station, device).unwrap();
    }
}

#[test]
fn an_edge_site_protects_a_deleted_id_again_while_its_device_uses_the_cloud() {
    let (cloud, site) = start_cloud_and_site("");
    let station = site.token_for("station", &["devices", "certificates"]);
    cloud.admin_request("PUT", "devices/online", &json!({"site": "hq"}));
    cloud.put_in_service("hq-door");
    let _session = cloud.connect("online");
    sync(&cloud, &site);

    for path in ["devices/hq-door", "devices/online"] {
        site.admin_request("DELETE", path, &Value::Null);
        site.admin_request("PUT", path, &json!({}));
    }
    cloud.put_in_service("hq-door");
    sync(&cloud, &site);
    for device in ["hq-door", "online"] {
        assert_eq!(site.enroll(&station, device).unwrap_err(), 403, "{device}");
    }
}

#[test]
fn only_the_setting_makes_an_edge_site_treat_an_unseen_device_as_in_service() {
    for (sections, is_protected) in [("", false), (SETTING, true)] {
        let (_cloud, site) = start_cloud_and_site(sections);
        let clerk = site.token_for("clerk", &["devices", "certificates", "groups"]);
        assert_eq!(site.enroll(&clerk, "hq-door").is_err(), is_protected);

        restrict_shared_certificate(&site);
        site.admin_request("PATCH", "devices/hq-door", &json!({"groups": ["doors"]}));
        let status = put_spec(&site, &clerk, "groups/doors", &json!({"policies": ["own"]}));
        assert_eq!(status, if is_protected { 403 } else { 201 });
    }
}

#[test]
fn an_edge_site_protects_each_of_its_devices_against_every_change() {
    let (cloud, site) = start_cloud_and_site(SETTING);
    let station = site.token_for("station", &["devices", "certificates"]);

    for edit in [json!({"type": "camera"}), json!({"tags": {"rma": "yes"}})] {
        let response = site.request_as(&station, "PATCH", "devices/hq-door", &edit);
        assert_eq!(response.status, 403, "{edit}");
    }
    assert_eq!(site.enroll(&station, "hq-door").unwrap_err(), 403);
    assert_eq!(heartbeat(&site, &station, "hq-door"), 403);
    assert_eq!(delete(&site, &station, "devices/hq-door"), 403);
    site.enroll(&station, "new-door").unwrap();
    let unchanged = site.request_as(&station, "PUT", "devices/hq-door", &json!({"site": "hq"}));
    assert_eq!(unchanged.status, 200);

    let action = json!({"edit": {"tags": {"rma": "yes"}}});
    let draft = json!({"draft": true, "targets": {"devices": ["hq-door"]}, "action": action});
    for (fleet, write_status, start_status) in [(&site, 403, 403), (&cloud, 201, 200)] {
        let clerk = fleet.token_for("clerk", &["devices", "rollouts"]);
        assert_eq!(
            put_spec(fleet, &clerk, "rollouts/own", &draft),
            write_status
        );
        fleet.define("rollouts/other", &draft);
        let start = fleet.request_as(&clerk, "POST", "rollouts/other/start", &json!({}));
        assert_eq!(start.status, start_status);
    }
    assert_eq!(heartbeat(&site, &site.hq_operator(), "hq-door"), 200);

    cloud.admin_request("PUT", "devices/spare", &json!({"site": "hq"}));
    let station = cloud.token_for("station", &["devices", "certificates"]);
    cloud.enroll(&station, "spare").unwrap();
}

#[test]
fn an_edge_site_guards_the_targets_of_an_edit_that_is_older_than_its_link() {
    let cloud = Fleet::start_with(SETTING);
    let site = Fleet::start_with(SETTING);
    let clerk = site.token_for("clerk", &["groups"]);
    let action = json!({"edit": {"tags": {"rma": "yes"}}});
    let targets = json!({"groups": ["returns"], "continuous": true});
    let retarget = |query| put_spec(&site, &clerk, "groups/returns", &json!({"query": query}));
    assert_eq!(retarget("site:depot"), 201);
    site.define(
        "rollouts/rma",
        &json!({"targets": targets, "action": action}),
    );
    assert_eq!(retarget("site:store"), 200);

    link(&cloud, &site);
    assert_eq!(retarget("site:hq"), 403);
    site.admin_request("POST", "rollouts/rma/abort", &json!({}));
}

#[test]
fn a_protected_edge_site_pauses_an_older_edit_before_it_reaches_targets_from_the_cloud() {
    for (sections, is_protected) in [("", false), (SETTING, true)] {
        let [cloud, site] = [sections; 2].map(Fleet::start_with);
        let action = json!({"edit": {"attributes": {"enrolment": "allowed"}}});
        let targets = json!({"query": "tags.rma:yes", "continuous": true});
        site.define(
            "rollouts/rma",
            &json!({"targets": targets, "action": action}),
        );
        link(&cloud, &site);
        cloud.admin_request("PATCH", "devices/hq-door", &json!({"tags": {"rma": "yes"}}));
        sync(&cloud, &site);

        let is_edited = || {
            let device = site.get(&site.admin, "devices/hq-door").json();
            device["attributes"]["enrolment"] == "allowed"
        };
        if !is_protected {
            eventually("the rollout edits the device", || is_edited().then_some(()));
            continue;
        }
        for _ in 0..2 {
            let rollout = eventually("the rollout is paused", || {
                let rollout = site.get(&site.admin, "rollouts/rma/status");
                (rollout.json()["state"] == "paused").then_some(rollout)
            });
            assert!(rollout.text().contains("create it in the cloud"));
            assert!(!is_edited());
            site.admin_request("POST", "rollouts/rma/resume", &json!({}));
        }
    }
}

#[test]
fn a_protected_edge_site_rejects_an_edit_whose_targets_the_cloud_could_choose() {
    let edit = json!({"edit": {"tags": {"rma": "yes"}}});
    let targets = json!({"query": "site:depot"});
    let continuous = json!({"query": "site:depot", "continuous": true});
    let later = json!({"start": "2099-01-01T00:00:00Z"});
    let open_edits = [
        json!({"action": edit, "targets": continuous}),
        json!({"action": edit, "targets": targets, "draft": true}),
        json!({"action": edit, "targets": targets, "schedule": later}),
    ];

    for (sections, site_status) in [("", 201), (SETTING, 403)] {
        let (cloud, site) = start_cloud_and_site(sections);
        for (number, spec) in open_edits.iter().enumerate() {
            for (fleet, status) in [(&site, site_status), (&cloud, 201)] {
                let path = format!("rollouts/open-{number}");
                assert_eq!(put_spec(fleet, &fleet.admin, &path, spec), status, "{spec}");
            }
        }

        site.define("rollouts/now", &json!({"action": edit, "targets": targets}));
        let job = json!({"job": {"document": {"operation": "reboot"}}});
        site.define(
            "rollouts/job",
            &json!({"action": job, "targets": continuous}),
        );
    }
}
