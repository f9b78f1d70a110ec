//! Operations that the cloud sends to a site, and the cloud's view of the site's devices.

use serde_json::{Value, json};
use umbel_tests::{Member, Session, TEST_TIMEOUT, eventually};

use super::{SiteFixture, get, shell_ok, write};

fn joined() -> SiteFixture {
    let pair = SiteFixture::start();
    pair.join("");
    write(pair.site(), "PUT", "devices/box", &json!({}));
    pair.sync();
    pair
}

fn post(node: &Member, path: &str, body: &Value) {
    let headers = [("content-type", "application/json"), ("x-device-id", "box")];
    let response = node.http("POST", path, &headers, body.to_string().as_bytes());
    assert_eq!(response.unwrap().status, 200);
}

fn send(cloud: &Member, id: &str) {
    write(
        cloud,
        "POST",
        "devices/box/commands",
        &json!({"name": "reboot", "id": id}),
    );
}

fn command(cloud: &Member, id: &str) -> Value {
    get(cloud, &format!("devices/box/commands/{id}"))
}

/// Waits until the site has reported the device as online to the cloud.
pub(super) fn await_online(pair: &SiteFixture, device: &str) {
    eventually("the cloud shows the device as online", || {
        pair.sync();
        (get(pair.cloud(), &format!("devices/{device}"))["state"] == "online").then_some(())
    });
}

/// Responds to the next command with success and returns the request topic.
fn succeed(device: &mut Session) -> String {
    let request = device.message(TEST_TIMEOUT).unwrap();
    let response = json!({"status": "SUCCEEDED", "result": {"uptime": {"s": "0"}}});
    device.publish(
        &request.topic.replace("request", "response"),
        &response.to_string(),
    );
    request.topic
}

#[test]
fn a_command_reaches_the_site_and_is_pending_until_its_device_answers() {
    let pair = joined();
    let (site, cloud) = (pair.site(), pair.cloud());
    let mut device = site.connect(Session::new("box"));
    device.subscribe("$aws/commands/things/box/executions/+/request/json", 1);
    await_online(&pair, "box");
    pair.line.cut();
    for id in ["canceled", "first"] {
        send(cloud, id);
        assert_eq!(command(cloud, id)["status"], "queued");
    }
    write(
        cloud,
        "POST",
        "devices/box/commands/canceled/cancel",
        &json!({}),
    );
    pair.line.restore();
    pair.sync();
    assert_eq!(command(cloud, "first")["status"], "sent");
    assert_eq!(
        get(site, "devices/box/commands")["items"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    succeed(&mut device);

    // A live site needs no manual sync.
    shell_ok(site, "umbel ctl sites set --live");
    let succeeds = |id| {
        eventually(id, || {
            (command(cloud, id)["status"] == "succeeded").then_some(())
        });
    };
    succeeds("first");
    assert!(
        command(cloud, "first")["result"]
            .to_string()
            .contains("uptime")
    );
    send(cloud, "second");
    while !succeed(&mut device).contains("second") {}
    succeeds("second");
}

#[test]
fn a_camera_mode_is_pending_until_the_site_sends_it_and_a_later_mode_at_the_site_wins() {
    let pair = joined();
    let (site, cloud) = (pair.site(), pair.cloud());
    shell_ok(cloud, "umbel ctl profile apply hive-cam");
    pair.sync();
    write(site, "PUT", "devices/CAM1", &json!({"type": "hive-cam"}));
    let mut camera = site.connect(Session::new("CAM1"));
    camera.subscribe("prod/honeycomb/CAM1/#", 1);
    await_online(&pair, "CAM1");
    let set_mode = |node: &Member, mode: &str| {
        let path = format!("/api/control/mode/CAM1/{mode}");
        let response = node.http("POST", &path, &[], b"").unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
        response.json()
    };
    let final_status = |response: &Value| {
        let path = format!(
            "devices/CAM1/commands/{}",
            response["execution"].as_str().unwrap()
        );
        eventually("the site reports the result", || {
            pair.sync();
            Some(get(cloud, &path)["status"].clone()).filter(|status| status != "queued")
        })
    };
    let mode = || get(cloud, &super::shadow("CAM1"))["desired"]["mode"].clone();

    pair.line.cut();
    let privacy = set_mode(cloud, "privacy");
    assert_eq!(
        (&privacy["pending_site"], mode()),
        (&json!("hq"), Value::Null)
    );
    pair.line.restore();
    assert_eq!(final_status(&privacy), "succeeded");
    assert!(
        camera
            .message(TEST_TIMEOUT)
            .unwrap()
            .payload
            .contains("PRIVACY")
    );

    assert_eq!(pair.shadow("CAM1")["desired"]["mode"], "PRIVACY");
    let revert = |node: &Member| {
        let versions = get(node, "devices/CAM1/shadows/$classic/versions");
        let mut items = versions["items"].as_array().unwrap().iter();
        let target = items
            .find(|item| item["desired"]["mode"] == "PRIVACY")
            .unwrap();
        assert_ne!(target["author"]["kind"], "rollout");
        let body = json!({"version": target["version"]}).to_string();
        let path = "/api/v1/devices/CAM1/shadows/$classic/revert";
        node.http(
            "POST",
            path,
            &[("content-type", "application/json")],
            body.as_bytes(),
        )
        .unwrap()
    };

    pair.line.cut();
    let armed = set_mode(cloud, "armed");
    assert_eq!(revert(cloud).status, 409);
    assert_eq!(
        set_mode(site, "livestreamonly")["pending_site"],
        Value::Null
    );
    pair.line.restore();
    assert_eq!(final_status(&armed), "skipped");
    assert_eq!(pair.shadow("CAM1")["desired"]["mode"], "LIVESTREAMONLY");

    assert_eq!(revert(site).status, 200);
    for expected in ["LIVESTREAMONLY", "PRIVACY"] {
        assert!(
            camera
                .message(TEST_TIMEOUT)
                .unwrap()
                .payload
                .contains(expected)
        );
    }

    let erasure = site
        .http("DELETE", "/api/v1/devices/cam1/history", &[], b"")
        .unwrap();
    assert!(erasure.text().contains("registered as `CAM1`"));
}

#[test]
fn an_aborted_change_is_not_canceled_before_the_site_has_withdrawn_it() {
    let pair = joined();
    let (site, cloud) = (pair.site(), pair.cloud());
    let mut device = site.connect(Session::new("box").durable(3600));
    device.subscribe("$aws/things/box/shadow/update/delta", 1);
    device.disconnect();
    eventually("the cloud shows the device as offline", || {
        pair.sync();
        (get(cloud, "devices/box")["state"] == "offline").then_some(())
    });
    let desired = |node| get(node, &super::shadow("box"))["desired"]["mode"].clone();
    let status = || get(cloud, "rollouts/night/executions")["items"][0]["status"].clone();
    let action = json!({"shadow": {"desired": {"mode": "night"}}});
    let spec = json!({"targets": {"devices": ["box"]}, "action": action});
    write(cloud, "PUT", "rollouts/night", &json!({ "spec": spec }));
    eventually("the change is stored", || {
        (status() == "sent").then_some(())
    });
    pair.sync();
    pair.line.cut();
    shell_ok(cloud, "umbel ctl rollout abort night");
    eventually("the cloud withdraws the change", || {
        desired(cloud).is_null().then_some(())
    });
    assert_eq!([status(), desired(site)], ["reverting", "night"]);
    let history = get(site, &(super::shadow("box") + "/versions"));
    assert_eq!(
        history["items"][0]["author"],
        json!({"kind": "site", "name": "$cloud"})
    );
    pair.line.restore();
    pair.sync();
    eventually("the execution is canceled", || {
        (status() == "canceled").then_some(())
    });
    assert_eq!(desired(site), Value::Null);

    write(
        cloud,
        "PATCH",
        &super::shadow("box"),
        &json!({"desired": {"kept": true}}),
    );
    pair.sync();
    let mut device = site.connect(Session::new("box").durable(3600));
    let delta = device.message(TEST_TIMEOUT).unwrap().payload;
    assert!(
        delta.contains("kept") && !delta.contains("night"),
        "{delta}"
    );
}

#[test]
fn an_aborted_configuration_does_not_reach_a_persistent_session_at_the_site() {
    let pair = joined();
    let (site, cloud) = (pair.site(), pair.cloud());
    let mut device = site.connect(Session::new("box").durable(3600));
    device.subscribe("$aws/things/box/shadow/name/config/update/delta", 1);
    device.disconnect();
    let wait_for_mode = |mode: &str| {
        eventually("the site writes the configuration", || {
            pair.sync();
            (get(cloud, "devices/box/shadows/config")["desired"]["mode"] == mode).then_some(())
        });
    };
    let versions = json!({"v1.0": {"mode": "day"}, "v1.1": {"mode": "night"}});
    let spec = json!({"active": "v1.0", "versions": versions});
    write(cloud, "PUT", "configurations/all", &json!({ "spec": spec }));
    wait_for_mode("day");
    let action = json!({"configuration": {"name": "all", "version": "v1.1"}});
    let spec = json!({"targets": {"devices": ["box"]}, "action": action});
    write(cloud, "PUT", "rollouts/night", &json!({ "spec": spec }));
    wait_for_mode("night");
    shell_ok(cloud, "umbel ctl rollout abort night");
    eventually("the execution is canceled", || {
        pair.sync();
        (get(cloud, "rollouts/night/executions")["items"][0]["status"] == "canceled").then_some(())
    });

    let mut device = site.connect(Session::new("box").durable(3600));
    let delta: Value =
        serde_json::from_str(&device.message(TEST_TIMEOUT).unwrap().payload).unwrap();
    assert_eq!(delta["state"]["mode"], "day");
    assert!(
        delta["version"].as_u64() >= Some(3),
        "an older delta: {delta}"
    );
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
fn the_cloud_derives_a_site_devices_sync_status_from_the_list_content() {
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
    let output = shell_ok(pair.cloud(), "umbel ctl get authority site-link-hq -o json");
    let old_certificate =
        serde_json::from_str::<Value>(&output).unwrap()["spec"]["certificate"].to_string();
    assert!(old_certificate.contains("BEGIN CERTIFICATE"));

    pair.site = umbel_tests::Cluster::with(super::plan(1));
    super::wait_for_ca(pair.site());
    pair.join("");
    let trusts = |node: &Member| {
        shell_ok(node, "umbel ctl get authorities -o json").contains(&old_certificate)
    };
    eventually("the cloud shows the device as offline", || {
        pair.sync();
        let is_offline = get(pair.cloud(), "devices/box")["state"] == "offline";
        (is_offline && trusts(pair.cloud()) && trusts(pair.site())).then_some(())
    });
    // The old machine may have enrolled devices that the cloud never learned of.
    let site_cas = shell_ok(pair.site(), "umbel ctl get authorities -o json");
    let site_cas: Value = serde_json::from_str(&site_cas).unwrap();
    let mut specs = site_cas["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|ca| &ca["spec"]);
    let retired = specs
        .find(|spec| spec.to_string().contains(&old_certificate))
        .unwrap();
    assert_eq!(retired["only_site"], Value::Null);
}

#[test]
fn a_site_that_starts_cancels_only_the_commands_that_the_cloud_no_longer_lists() {
    let mut pair = joined();
    let device = pair.site().connect(Session::new("box"));
    await_online(&pair, "box");
    device.disconnect();
    // A restore brings back a command with an ID like the first.
    let (ended, local) = ("cloud-old-19b00000000", "cloud-test");
    send(pair.site(), ended);
    send(pair.site(), local);
    send(pair.cloud(), "open");
    pair.sync();
    pair.site.node_mut(0).kill();
    pair.site.node_mut(0).start();
    pair.sync();
    assert_eq!(command(pair.site(), ended)["status"], "canceled");
    let all = get(pair.site(), "devices/box/commands");
    let items = all["items"].as_array().unwrap().iter();
    assert_eq!(
        items.filter(|one| one["status"] != "canceled").count(),
        2,
        "{all}"
    );
}

#[test]
fn an_import_moves_a_device_out_of_its_site_only_with_the_flag() {
    let pair = joined();
    let cloud = pair.cloud();
    let import = r"printf 'id,site\nbox,HQ\n' | umbel ctl device import -";
    for option in ["--dry-run", ""] {
        super::shell_error(cloud, &format!("{import} {option}"));
    }
    assert_eq!(get(cloud, "devices/box")["site"], "hq");

    shell_ok(cloud, &format!("{import} --allow-site-moves"));
    assert_eq!(get(cloud, "devices/box")["site"], "HQ");
}
