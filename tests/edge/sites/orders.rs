//! Operations that the cloud sends to a site, and the cloud's view of the site's devices.

use serde_json::{Value, json};
use umbel_tests::Member;

use super::{Pair, done, get, write};

fn joined() -> Pair {
    let pair = Pair::start();
    pair.join("");
    write(pair.site(), "PUT", "devices/box", &json!({}));
    pair.sync();
    pair
}

fn post(node: &Member, path: &str, body: &Value) {
    let headers = [("content-type", "application/json"), ("x-device-id", "box")];
    let answer = node.http("POST", path, &headers, body.to_string().as_bytes());
    assert_eq!(answer.unwrap().status, 200);
}

#[test]
fn a_person_is_deleted_at_the_site_and_pending_until_then() {
    let pair = joined();
    let (site, cloud) = (pair.site(), pair.cloud());
    let see = |id: &str| {
        let event =
            json!({"event_id": id, "event_type": "face", "recognition": {"person_id": "kim"}});
        post(site, "/api/v1/events", &json!({ "events": [event] }));
    };
    see("sent");
    pair.sync();
    see("unsent");
    let clip = json!({"event_id": "box_unsent", "video_clip": "AAAAGGZ0eXBtcDQy"});
    post(site, "/media", &json!({ "messages": [clip] }));
    let pending = |query: &str| {
        let path = format!("/api/v1/persons/kim{query}");
        cloud.http("DELETE", &path, &[], b"").unwrap().json()["pending_sites"].clone()
    };
    assert_eq!(
        [pending(""), pending("?dry_run=true")],
        [json!(["hq"]), json!(["hq"])]
    );
    pair.sync();
    assert_eq!(pending("?dry_run=true"), Value::Null);
    assert_eq!(
        pair.both("devices/box/events", |page| page["items"].clone()),
        json!([])
    );
}

#[test]
fn the_cloud_judges_a_sites_box_by_the_content_of_the_list() {
    let pair = joined();
    let (site, cloud) = (pair.site(), pair.cloud());
    // The site counts three versions, and the cloud two.
    for (person, number) in [("a", 0.1), ("a", 0.2), ("b", 0.3)] {
        let path = format!("sites/hq/enrollments/{person}");
        write(
            site,
            "PUT",
            &path,
            &json!({"embedding": vec![number; 128], "model": "ArcFace"}),
        );
    }
    get(site, "enrollments/sync?device_id=box");
    pair.sync();
    let status = || {
        let listed = get(cloud, "sites/hq/enrollment-status")["items"][0]["status"].clone();
        assert_eq!(
            get(cloud, "devices/box/enrollment-status")["status"],
            listed
        );
        listed
    };
    assert_eq!(status(), "synced");
    write(cloud, "DELETE", "sites/hq/enrollments/b", &Value::Null);
    assert_eq!(status(), "pending");
    let moved = get(cloud, "enrollments/sync?device_id=box&since_version=3");
    assert_eq!(moved["full_sync_required"], true);
}

#[test]
fn a_new_machine_corrects_presence_and_keeps_the_old_ca_trusted() {
    let mut pair = joined();
    post(pair.site(), "/api/v1/devices/box/heartbeat", &json!({}));
    pair.sync();
    assert_eq!(get(pair.cloud(), "devices/box")["state"], "online");
    let shown = done(pair.cloud(), "umbel ctl get authority site-link-hq -o json");
    let old = serde_json::from_str::<Value>(&shown).unwrap()["spec"]["certificate"].to_string();
    assert!(old.contains("BEGIN CERTIFICATE"));

    pair.site = umbel_tests::Cluster::with(super::plan(1));
    super::has_authority(pair.site());
    pair.join("");
    let trusts = |node: &Member| done(node, "umbel ctl get authorities -o json").contains(&old);
    umbel_tests::eventually("the cloud shows the device as offline", || {
        pair.sync();
        let is_offline = get(pair.cloud(), "devices/box")["state"] == "offline";
        (is_offline && trusts(pair.cloud()) && trusts(pair.site())).then_some(())
    });
}
