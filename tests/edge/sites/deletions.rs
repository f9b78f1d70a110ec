//! Person deletions and erasures across a link, and what a site can trust after it has joined again.

use serde_json::{Value, json};
use umbel_tests::{Member, Session, eventually};

use super::{SiteFixture, get, shadow, shell_ok, write};

fn post(node: &Member, path: &str, body: &Value) {
    let headers = [("content-type", "application/json"), ("x-device-id", "box")];
    let response = node.http("POST", path, &headers, body.to_string().as_bytes());
    assert_eq!(response.unwrap().status, 200);
}

fn post_recognition(node: &Member, id: &str, person: &str) {
    let event = json!({"event_id": id, "event_type": "face", "user_id": person});
    post(node, "/api/v1/events", &json!({ "events": [event] }));
}

fn upload_clip(node: &Member, id: &str) {
    let clip = json!({"event_id": id, "video_clip": "AAAAGGZ0eXBtcDQy"});
    post(node, "/media", &json!({ "messages": [clip] }));
}

fn enroll(node: &Member, person: &str, number: f32) {
    let face = json!({"embedding": vec![number; 128], "model": "ArcFace"});
    write(
        node,
        "PUT",
        &format!("sites/hq/enrollments/{person}"),
        &face,
    );
}

fn delete(node: &Member, path: &str, headers: &[(&str, &str)]) -> Value {
    let response = node.http("DELETE", &format!("/api/v1/{path}"), headers, b"");
    let response = response.unwrap();
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.json()
}

fn assert_no_events(pair: &SiteFixture) {
    let events = pair.both("devices/box/events", |page| page["items"].clone());
    assert_eq!(events, json!([]));
}

/// The cases share one pair of clusters, because starting it takes most of the time.
#[test]
fn a_deleted_person_remains_on_neither_side() {
    let pair = SiteFixture::start();
    pair.join("");
    write(pair.site(), "PUT", "devices/box", &json!({}));
    pair.sync();
    unsent_enrollments_are_removed_and_newer_ones_stay(&pair);
    a_deletion_at_the_site_reaches_the_cloud(&pair);
    separate_clips_are_deleted_with_their_events(&pair);
    a_scope_selects_the_sites_and_uses_the_records_of_the_cloud(&pair);
    a_full_comparison_invalidates_list_versions(&pair);
    an_erasure_is_pending_until_the_site_has_applied_it(&pair);
    an_erasure_covers_conflicts_and_unsent_changes(&pair);
    an_erasure_of_a_former_device_survives_an_unlink(&pair);
}

fn unsent_enrollments_are_removed_and_newer_ones_stay(pair: &SiteFixture) {
    let (site, cloud) = (pair.site(), pair.cloud());
    enroll(site, "returns", 0.5);
    pair.sync();
    for person in ["leaves", "stays"] {
        enroll(site, person, 0.5);
    }
    for path in ["persons/leaves", "persons/stays/events", "persons/returns"] {
        delete(cloud, path, &[]);
    }
    enroll(cloud, "returns", 0.25);
    pair.sync();
    let enrolled = ["leaves", "stays", "returns"].map(|person| {
        let path = format!("sites/hq/enrollments/{person}");
        pair.both(&path, |entry| json!(!entry.is_null()))
    });
    assert_eq!(json!(enrolled), json!([false, true, true]));
}

fn a_deletion_at_the_site_reaches_the_cloud(pair: &SiteFixture) {
    let site = pair.site();
    post_recognition(site, "sent", "kim");
    pair.sync();
    assert_eq!(delete(site, "persons/kim", &[])["pending_cloud"], true);
    pair.sync();
    let checked = delete(site, "persons/kim?dry_run=true", &[]);
    assert_eq!(checked["pending_cloud"], Value::Null);
    assert_no_events(pair);
}

fn separate_clips_are_deleted_with_their_events(pair: &SiteFixture) {
    let site = pair.site();
    post_recognition(site, "single", "ada");
    upload_clip(site, "box_single");
    assert_eq!(delete(site, "devices/box/events/single", &[])["events"], 2);
    post_recognition(site, "late", "ada");
    delete(site, "persons/ada", &[]);
    upload_clip(site, "box_late");
    pair.sync();
    assert_no_events(pair);
}

fn a_scope_selects_the_sites_and_uses_the_records_of_the_cloud(pair: &SiteFixture) {
    let (site, cloud) = (pair.site(), pair.cloud());
    let delete_as = |name: &str, devices: &str| {
        let line = format!(
            "umbel token create {name} --role operator --devices {devices} | grep -o 'umbel_pat_[A-Za-z0-9_-]*'"
        );
        let printed = shell_ok(cloud, &line);
        let bearer = format!("Bearer {}", printed.lines().next().unwrap());
        delete(cloud, "persons/bo", &[("authorization", bearer.as_str())])
    };
    post_recognition(site, "scoped", "bo");
    pair.sync();
    assert_eq!(delete_as("far", "site:other")["pending_sites"], Value::Null);
    let record = json!({"site": "hq", "attributes": {"floor": "first"}});
    write(cloud, "PUT", "devices/box", &record);
    let deleted = delete_as("near", "attributes.floor:first");
    assert_eq!(deleted["pending_sites"], json!(["hq"]));
    pair.sync();
    assert_no_events(pair);
}

fn a_full_comparison_invalidates_list_versions(pair: &SiteFixture) {
    let fetch = |since: &Value| {
        let path = format!("enrollments/sync?device_id=box&since_version={since}");
        get(pair.site(), &path)
    };
    let version = fetch(&json!(0))["sync_version"].clone();
    assert_eq!(fetch(&version)["full_sync_required"], false);
    pair.join("");
    pair.sync();
    assert_eq!(fetch(&version)["full_sync_required"], true);
}

fn an_erasure_is_pending_until_the_site_has_applied_it(pair: &SiteFixture) {
    let site = pair.site();
    let has_sample =
        |id: &str| get(site, &format!("devices/{id}/history?metric=n"))["points"][0].is_object();
    let has_versions =
        |id: &str| get(site, &format!("{}/versions", shadow(id)))["items"][0].is_object();
    // The site's device with this ID is unrelated to the cloud's.
    write(pair.cloud(), "PUT", "devices/taken", &json!({}));
    let elsewhere = json!({"site": "plant"});
    write(pair.cloud(), "PUT", "devices/carried", &elsewhere);
    for id in ["erased", "deleted", "kept", "taken", "carried"] {
        if id != "carried" {
            write(site, "PUT", &format!("devices/{id}"), &json!({}));
        }
        site.update_with_retry(id, &json!({"n": 1}));
        let mut device = site.connect(Session::new(id));
        device.publish(&format!("umbel/devices/{id}/telemetry"), r#"{"n":1}"#);
        eventually("the site has the sample", || has_sample(id).then_some(()));
    }
    pair.sync();

    pair.line.cut();
    for command in [
        "erase-history taken",
        "erase-history carried",
        "erase-history erased",
        "delete deleted --shadows --history",
    ] {
        let output = shell_ok(pair.cloud(), &format!("umbel ctl device {command} 2>&1"));
        assert!(output.contains("pending at site hq"), "{output}");
    }
    pair.line.restore();
    pair.join("");
    pair.sync();

    for id in ["erased", "deleted", "carried"] {
        let status = get(pair.cloud(), &format!("devices/{id}/history/erasure"));
        assert_eq!(status["confirmed_by_sites"], true, "{status}");
        assert!(!has_sample(id) && !has_versions(id), "{id}");
    }
    for id in ["kept", "taken"] {
        assert!(has_sample(id) && has_versions(id), "{id}");
    }
    let status = get(pair.cloud(), "devices/taken/history/erasure");
    assert_eq!(status["pending_sites"], json!(["hq"]));
}

fn an_erasure_covers_conflicts_and_unsent_changes(pair: &SiteFixture) {
    pair.line.cut();
    pair.cloud()
        .update_with_retry("erased", &json!({"n": "secret 1"}));
    pair.site()
        .update_with_retry("erased", &json!({"n": "secret 2"}));
    pair.line.restore();
    pair.sync();
    assert_eq!(pair.conflicts("device=erased").len(), 1);

    pair.line.cut();
    pair.site().update_with_retry("erased", &json!({"n": 3}));
    shell_ok(pair.cloud(), "umbel ctl device erase-history erased");
    let sides = [(pair.cloud(), "in_cloud"), (pair.site(), "at_site")];
    for (node, field) in sides {
        node.update_with_retry("erased", &json!({ field: "newest" }));
    }
    pair.line.restore();
    sync_until_confirmed(pair, "erased");

    assert_eq!(pair.conflicts("device=erased"), Vec::<Value>::new());
    for (node, _) in sides {
        let versions = get(node, &format!("{}/versions", shadow("erased"))).to_string();
        assert!(!versions.contains("secret"), "{versions}");
        assert!(versions.contains("newest"), "{versions}");
    }
}

fn an_erasure_of_a_former_device_survives_an_unlink(pair: &SiteFixture) {
    write(
        pair.cloud(),
        "PUT",
        "devices/kept",
        &json!({"site": "plant"}),
    );
    pair.sync();

    pair.line.cut();
    shell_ok(pair.cloud(), "umbel ctl device erase-history kept");
    shell_ok(pair.cloud(), "umbel ctl sites unlink hq");
    pair.line.restore();
    pair.join("");
    sync_until_confirmed(pair, "kept");

    let history = get(pair.site(), "devices/kept/history?metric=n");
    assert!(history["points"][0].is_null(), "{history}");
}

fn sync_until_confirmed(pair: &SiteFixture, id: &str) {
    eventually("the site confirms the erasure", || {
        pair.sync();
        let status = get(pair.cloud(), &format!("devices/{id}/history/erasure"));
        (status["confirmed_by_sites"] == true).then_some(())
    });
}
