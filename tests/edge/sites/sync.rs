//! Site synchronization, merging of concurrent changes, and the resulting status and conflict log.

use serde_json::{Value, json};
use umbel_tests::{Session, TEST_TIMEOUT, check_metric_labels, eventually};

use super::{SiteFixture, get, link, shadow, shell_error, shell_ok, write};

const FACES: &str = "sites/hq/enrollments";

fn face(id: &str, value: f32) -> Value {
    json!({"additions": [{"user_id": id, "model": "m", "embedding": vec![value; 128]}]})
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "`Pair::both` passes it by value"
)]
fn record(device: Value) -> Value {
    json!([
        device["site"],
        device["type"],
        device["tags"],
        device["groups"]
    ])
}

#[test]
fn both_sides_converge_and_overwritten_values_are_in_the_conflict_log() {
    let pair = SiteFixture::start();
    existing_data_syncs_on_join(&pair);
    concurrent_changes_merge_per_field(&pair);
    deletions_sync_and_stay_deleted(&pair);
    only_the_cloud_assigns_devices_to_sites(&pair);
    resources_sync_to_the_site_which_applies_configurations(&pair);
    events_sync_to_the_cloud(&pair);
}

fn existing_data_syncs_on_join(pair: &SiteFixture) {
    let (site, cloud) = (pair.site(), pair.cloud());
    write(
        cloud,
        "PUT",
        "devices/door",
        &json!({"site": "hq", "type": "door"}),
    );
    write(cloud, "PUT", "devices/far", &json!({"site": "other"}));
    cloud.update_with_retry("door", &json!({"mode": "day"}));
    write(cloud, "POST", FACES, &face("ada", 0.5));
    write(cloud, "POST", "sites/other/enrollments", &face("eve", 0.5));
    write(site, "PUT", "devices/cam", &json!({"tags": {"floor": "2"}}));
    write(
        site,
        "PATCH",
        "devices/cam/shadows/lens",
        &json!({"reported": {"zoom": 2}}),
    );
    write(site, "PUT", "devices/far", &json!({"type": "namesake"}));
    let token = pair.token();
    assert_eq!(link(cloud)["state"], "invited");
    shell_ok(site, &format!("echo {token} | umbel ctl sites join -"));
    pair.sync();

    assert_eq!(pair.both("devices/door", record)[1], "door");
    assert_eq!(pair.both("devices/cam", record)[0], "hq");
    assert_eq!(pair.shadow("door")["desired"]["mode"], "day");
    assert_eq!(
        pair.both("devices/cam/shadows/lens", |one| one["reported"].clone()),
        json!({"zoom": 2})
    );
    assert_eq!(
        pair.both(FACES, |list| json!([
            list["total_enrolled"],
            list["checksum"]
        ]))[0],
        1
    );
    assert_eq!(get(site, "sites/other/enrollments")["total_enrolled"], 0);
    assert_eq!(record(get(cloud, "devices/far"))[0], "other");
    assert_eq!(pair.conflicts("device=far")[0][2], "name-taken");
    assert!(
        shell_error(site, &format!("umbel ctl sites join {token}")).contains("the token is used")
    );
    assert!(shell_error(cloud, "umbel ctl sites sync").contains("do this at the site"));
}

fn concurrent_changes_merge_per_field(fixture: &SiteFixture) {
    let (site, cloud) = (fixture.site(), fixture.cloud());
    let mut device = site.connect(Session::new("door"));
    device.subscribe("$aws/things/door/shadow/update/delta", 1);

    fixture.line.cut();
    site.update_with_retry("door", &json!({"mode": "night", "volume": 3}));
    write(
        site,
        "PATCH",
        &shadow("door"),
        &json!({"reported": {"open": true}}),
    );
    write(
        site,
        "PATCH",
        "devices/door",
        &json!({"tags": {"by": "site"}}),
    );
    write(site, "POST", FACES, &face("ada", 0.25));

    cloud.update_with_retry("door", &json!({"mode": "away"}));
    write(
        cloud,
        "PATCH",
        "devices/door",
        &json!({"tags": {"owner": "cloud"}}),
    );
    write(cloud, "POST", FACES, &face("ada", 0.125));

    assert!(shell_error(site, "umbel ctl sites sync").contains(&fixture.line.url()));
    assert_eq!(
        (link(site)["state"].clone(), link(cloud)["to_send"].clone()),
        (json!("failing"), json!(3))
    );
    fixture.line.restore();
    fixture.sync();

    let merged = json!({"desired": {"mode": "away", "volume": 3}, "reported": {"open": true}});
    assert_eq!(fixture.shadow("door"), merged);
    assert_eq!(
        fixture.both("devices/door", record)[2],
        json!({"by": "site", "owner": "cloud"})
    );
    while !device
        .message(TEST_TIMEOUT)
        .unwrap()
        .payload
        .contains("away")
    {}
    assert_eq!(
        fixture.conflicts("device=door"),
        [json!(["shadow", "/desired/mode", "later", "away", "night"])]
    );

    let ada = fixture.both(&format!("{FACES}/ada"), |entry| entry["embedding"].clone());
    let log = shell_ok(cloud, "umbel ctl sites conflicts -o json");
    assert!(
        log.contains("faces/ada") && !log.contains(&ada.as_str().unwrap()[..16]),
        "{log}"
    );
    assert!(shell_ok(site, "umbel ctl sites conflicts").contains(r#"cloud: "away""#));
    assert!(
        link(cloud)["last_error"]["message"]
            .as_str()
            .unwrap()
            .contains(&fixture.line.url())
    );
}

fn deletions_sync_and_stay_deleted(pair: &SiteFixture) {
    write(
        pair.site(),
        "DELETE",
        "devices/cam/shadows/lens",
        &Value::Null,
    );
    write(pair.site(), "DELETE", &format!("{FACES}/ada"), &Value::Null);
    write(pair.cloud(), "DELETE", "devices/cam", &Value::Null);
    let late = json!({"events": [{"id": "late", "kind": "seen"}]});
    write(pair.site(), "POST", "devices/cam/events", &late);
    pair.cloud()
        .update_with_retry("door", &json!({"volume": null}));
    pair.cloud().wait_for_presence("door", "online");
    pair.site().wait_for_presence("door", "offline");
    pair.sync();
    for deleted_path in [
        "devices/cam",
        "devices/cam/shadows/lens",
        &format!("{FACES}/ada"),
    ] {
        assert_eq!(pair.both(deleted_path, |one| one), Value::Null);
    }
    assert_eq!(pair.shadow("door")["desired"], json!({"mode": "away"}));
    assert_eq!(get(pair.cloud(), "devices/door")["state"], "offline");
    let conflicts = pair.conflicts("device=cam");
    let events = &conflicts.iter().find(|item| item[1] == "/events").unwrap()[4];
    assert!(
        events[0]["id"] == "late" && events[0]["at"].is_string(),
        "{events}"
    );
    let counts = || [&link(pair.site())["sent"], &link(pair.site())["received"]].map(Value::clone);
    let before = counts();
    pair.sync();
    assert_eq!(counts(), before);
}

fn only_the_cloud_assigns_devices_to_sites(pair: &SiteFixture) {
    let (site, cloud) = (pair.site(), pair.cloud());
    let json = [("content-type", "application/json")];
    let moved = site
        .http(
            "PATCH",
            "/api/v1/devices/door",
            &json,
            br#"{"site":"other"}"#,
        )
        .unwrap();
    assert_eq!(moved.status, 400, "{}", moved.text());
    write(cloud, "PATCH", "devices/door", &json!({"site": "other"}));
    site.update_with_retry("door", &json!({"mode": "late"}));
    // More events than fit in one batch.
    let events: Vec<_> = (0..200).map(|n| json!({"id": format!("k{n}")})).collect();
    write(
        site,
        "POST",
        "devices/door/events",
        &json!({ "events": events }),
    );
    write(
        cloud,
        "PATCH",
        "devices/far",
        &json!({"site": "hq", "tags": {"was": "other"}}),
    );
    pair.sync();
    assert_eq!(
        [get(site, "devices/door"), get(site, &shadow("door"))],
        [Value::Null, Value::Null]
    );
    assert_eq!(cloud.shadow("door")["desired"]["mode"], "away");
    assert_eq!(get(cloud, "devices/door/event-count")["count"], 200);
    let conflicts = pair.conflicts("device=door");
    assert_eq!(
        (&conflicts[0][2], &conflicts[0][4]["/desired/mode"]),
        (&json!("moved"), &json!("late"))
    );
    let far_record = pair.both("devices/far", record);
    assert_eq!(
        (&far_record[1], &far_record[2]),
        (&json!("namesake"), &json!({"was": "other"}))
    );
}

fn resources_sync_to_the_site_which_applies_configurations(pair: &SiteFixture) {
    let (site, cloud) = (pair.site(), pair.cloud());
    let versions = |seconds: u32| json!({"spec": {"versions": {"v1.0": {"every": seconds}}}});
    write(cloud, "PUT", "configurations/all", &versions(30));
    write(
        cloud,
        "PUT",
        "groups/doors",
        &json!({"spec": {"description": "of the cloud"}}),
    );
    write(cloud, "PUT", "sites/other", &json!({"spec": {}}));
    write(
        site,
        "PUT",
        "groups/doors",
        &json!({"spec": {"description": "of the site"}}),
    );
    let every = |node| get(node, "devices/far/shadows/config")["desired"]["every"].clone();
    eventually(
        "the site has applied the configuration and reported it to the cloud",
        || {
            pair.sync();
            (every(cloud) == 30).then_some(())
        },
    );
    assert_eq!(every(site), 30);
    assert_eq!(
        pair.both("groups/doors", |one| one["spec"].clone())["description"],
        "of the cloud"
    );
    assert_eq!(get(site, "sites/other"), Value::Null);
    assert_eq!(pair.conflicts("limit=1")[0][2], "cloud-owns");
    assert!(
        pair.conflicts("device=far")
            .iter()
            .all(|one| one[0] == "device")
    );
    write(cloud, "DELETE", "groups/doors", &Value::Null);
    pair.sync();
    assert_eq!(get(site, "groups/doors"), Value::Null);
}

fn events_sync_to_the_cloud(pair: &SiteFixture) {
    pair.line.cut();
    write(pair.site(), "PUT", "devices/box", &json!({}));
    let events: Vec<_> = (0..300)
        .map(|n| json!({"id": format!("e{n}"), "kind": "seen", "person": "ada"}))
        .collect();
    write(
        pair.site(),
        "POST",
        "devices/box/events",
        &json!({ "events": events }),
    );
    assert_eq!(link(pair.site())["events_to_send"], true);
    pair.line.restore();
    pair.sync();
    assert_eq!(
        pair.both("devices/box/event-count", |one| one["count"].clone()),
        300
    );
    assert_eq!(
        get(pair.cloud(), "devices/box/events/e299")["person"],
        "ada"
    );
}

#[test]
fn a_live_site_syncs_automatically_and_the_cloud_reports_its_disconnection() {
    let pair = SiteFixture::start();
    let (site, cloud) = (pair.site(), pair.cloud());
    let _lamp = site.connect(Session::new("lamp").keep_alive(0));
    pair.join("--every 1d --live");
    cloud.wait_for_presence("lamp", "online");
    cloud.update_with_retry("lamp", &json!({"on": true}));
    eventually("the change is at the site", || {
        (get(site, &shadow("lamp"))["desired"]["on"] == true).then_some(())
    });

    shell_ok(site, "umbel ctl sites set --every 1s --live false");
    eventually("the cloud knows the sync interval", || {
        (link(cloud)["every_seconds"] == 1).then_some(())
    });
    write(
        cloud,
        "PATCH",
        "alert-rules/sites-silent",
        &json!({"spec": {"for": "0s", "every": "1s"}}),
    );
    pair.line.cut();
    cloud.update_with_retry("lamp", &json!({"on": false}));
    assert_eq!(
        cloud.wait_for_presence("lamp", "stale")["reason"],
        "SITE_AWAY"
    );
    assert!(shell_ok(cloud, "umbel ctl sites").contains("silent"));
    eventually("metrics and an alert report the silent site", || {
        let metrics =
            ["umbel_site_silent", "umbel_site_unsent_changes"].map(|name| cloud.metric(name, "hq"));
        let alerts = get(cloud, "alerts").to_string();
        (metrics.iter().all(|value| *value > 0.0) && alerts.contains("no exchange with site hq"))
            .then_some(())
    });
    let (_, unseen) = check_metric_labels(&cloud.http("GET", "/metrics", &[], b"").unwrap().text());
    assert!(
        !unseen.iter().any(|name| name.starts_with("umbel_site_")),
        "{unseen:?}"
    );
    assert_eq!(get(site, "devices/lamp")["state"], "online");
    pair.line.restore();
    cloud.wait_for_presence("lamp", "online");

    shell_ok(cloud, "umbel ctl sites unlink hq");
    cloud.wait_for_presence("lamp", "offline");
    assert!(shell_error(site, "umbel ctl sites sync").contains("it was unlinked"));
    site.update_with_retry("lamp", &json!({"while": "thrown out"}));
    pair.join("");
    pair.sync();
    assert_eq!(
        pair.shadow("lamp")["desired"],
        json!({"on": false, "while": "thrown out"})
    );
}
