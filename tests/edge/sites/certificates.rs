//! Site CAs, and which certificates each side accepts.

use std::fs;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde_json::{Value, json};
use umbel_tests::{Cluster, Member, eventually};

use super::{SiteFixture, get, plan, shell, shell_error, shell_ok, write};

/// Provisions a device on a node. Returns the path of its certificate and key, without the
/// extension.
fn enrol(node: &Member, device: &str) -> String {
    let csr_command = format!(
        "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {device}.key -subj /CN={device}"
    );
    let request = json!({"device_id": device, "csr": shell_ok(node, &csr_command)}).to_string();
    let json = [("content-type", "application/json")];
    let response = node
        .http(
            "POST",
            "/api/v1/devices/register",
            &json,
            request.as_bytes(),
        )
        .unwrap();
    assert_eq!(response.status, 201, "{}", response.text());

    let stem = node.folder().join(device).display().to_string();
    for (field, extension) in [("device_cert", "pem"), ("ca_chain", "trusted")] {
        let pem = BASE64.decode(response.json()["certificate"][field].as_str().unwrap());
        fs::write(format!("{stem}.{extension}"), pem.unwrap()).unwrap();
    }
    stem
}

/// Returns whether a node accepts a certificate.
fn accepts(node: &Member, path_stem: &str) -> bool {
    let (device, port) = (
        path_stem.rsplit('/').next().unwrap(),
        node.listener_address("mqtts").port(),
    );
    let line = format!(
        "mosquitto_pub -h localhost -p {port} --cafile ../ca/ca.pem --cert {path_stem}.pem --key {path_stem}.key -V 5 \
         -i {device} -q 1 -t umbel/devices/{device}/hello -m 1"
    );
    // `mosquitto_pub` reports a rejected publish only as a warning.
    let output = shell(node, &line);
    output.code == Some(0) && !output.error.contains("Not authorized")
}

fn wait_until_accepted(node: &Member, pair: &str) {
    eventually(format!("{pair} is let in"), || {
        accepts(node, pair).then_some(())
    });
}

#[test]
#[ignore = "system: needs Mosquitto and OpenSSL"]
fn a_site_provisions_offline_and_only_its_own_devices() {
    let pair = SiteFixture::start();
    let (site, cloud) = (pair.site(), pair.cloud());
    let (ours, theirs) = (enrol(cloud, "ours"), enrol(cloud, "theirs"));
    write(cloud, "PATCH", "devices/ours", &json!({"site": "hq"}));
    pair.join("");
    pair.sync();
    let ca_spec = |node| {
        let output = shell_ok(node, "umbel ctl get authority site-link-hq -o json");
        serde_json::from_str::<Value>(&output).unwrap()["spec"].clone()
    };
    assert_eq!(ca_spec(cloud)["certificate"], ca_spec(site)["certificate"]);
    assert_eq!(ca_spec(cloud)["key"], Value::Null);

    pair.line.cut();
    let (new, forged) = (enrol(site, "new"), enrol(site, "theirs"));
    wait_until_accepted(site, &new);
    wait_until_accepted(site, &ours);
    pair.line.restore();
    pair.sync();
    wait_until_accepted(cloud, &new);
    assert!(!accepts(cloud, &forged));
    assert!(accepts(cloud, &theirs));
    write(site, "DELETE", "devices/theirs", &Value::Null);
    assert!(!accepts(site, &theirs));
    // Third-party tools can also verify the chain to the cloud's CA.
    fs::write(
        cloud.folder().join("site.pem"),
        ca_spec(cloud)["certificate"].as_str().unwrap(),
    )
    .unwrap();
    shell_ok(
        cloud,
        &format!(
            "openssl verify -purpose sslclient -CAfile ../ca/ca.pem -untrusted site.pem {new}.pem"
        ),
    );

    // Devices of the cloud do not receive a site's CA.
    shell_ok(
        cloud,
        &format!("cmp {}.trusted ../ca/ca.pem", enrol(cloud, "late")),
    );

    // A site cannot revoke a certificate of the cloud by registering it as its own.
    let pem = fs::read_to_string(format!("{theirs}.pem")).unwrap();
    write(
        site,
        "POST",
        "certificates",
        &json!({"pem": pem, "device": "new"}),
    );

    let last = enrol(site, "last");
    pair.sync();
    write(site, "POST", "devices/ours/certificates/revoke", &json!({}));
    write(cloud, "POST", "devices/new/certificates/revoke", &json!({}));
    pair.sync();
    for revoked in [&ours, &new] {
        assert!(
            !accepts(site, revoked) && !accepts(cloud, revoked),
            "{revoked}"
        );
    }

    write(site, "POST", "devices/new/certificates/revoke", &json!({}));
    pair.sync();
    assert!(accepts(cloud, &theirs));

    shell_ok(cloud, &format!("cat site.pem >> {last}.pem"));
    assert!(accepts(cloud, &last));
    shell_ok(cloud, "umbel ctl sites unlink hq");
    assert!(!accepts(cloud, &last));
    assert!(accepts(site, &last));
}

#[test]
#[ignore = "system: needs Mosquitto and OpenSSL"]
fn a_revocation_at_a_site_that_has_not_seen_the_move_counts_and_a_ban_is_logged() {
    let pair = SiteFixture::start();
    let (site, cloud) = (pair.site(), pair.cloud());
    let stolen = enrol(cloud, "stolen");
    write(cloud, "PATCH", "devices/stolen", &json!({"site": "hq"}));
    pair.join("");
    pair.sync();
    wait_until_accepted(cloud, &stolen);
    pair.line.cut();
    write(cloud, "PATCH", "devices/stolen", &json!({"site": "other"}));
    let ban = json!({"until": "2100-01-01T00:00:00Z"});
    write(site, "POST", "devices/stolen/certificates/revoke", &ban);
    pair.line.restore();
    pair.sync();
    assert!(!accepts(cloud, &stolen));
    let lost = pair.conflicts("device=stolen");
    assert!(
        lost.iter().any(|one| one[0] == "ban" && one[2] == "moved"),
        "{lost:?}"
    );
}

#[test]
#[ignore = "system: needs curl, Mosquitto and OpenSSL"]
fn a_bootstrap_certificate_enrolls_at_a_site_unless_the_cloud_has_seen_the_id() {
    let fixture = SiteFixture::start();
    let (site, cloud) = (fixture.site(), fixture.cloud());
    shell_ok(cloud, "umbel ca --dir factory init --name Factory");
    shell_ok(cloud, "umbel ca --dir factory issue batch --out factory");
    shell_ok(cloud, "umbel ca --dir factory import factory --bootstrap");
    fixture.join("");
    fixture.sync();

    let batch = cloud.folder().join("factory/batch").display().to_string();
    let curl = format!(
        "curl -fsS --cacert ../ca/ca.pem --cert {batch}.pem --key {batch}.key -H 'Content-Type: application/json' \
         -d @wish.json https://localhost:{}/api/v1/devices/register",
        site.listener_address("api").port()
    );
    let csr_command = "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout cam.key -subj /CN=cam";
    let request = json!({"device_id": "cam", "csr": shell_ok(site, csr_command)});
    fs::write(site.folder().join("wish.json"), request.to_string()).unwrap();

    eventually("the site provisions the device", || {
        shell(site, &curl).code.filter(|code| *code == 0)
    });
    assert!(!accepts(site, &batch));

    write(cloud, "PUT", "devices/door", &json!({"site": "hq"}));
    write(cloud, "POST", "devices/door/heartbeat", &json!({}));
    fixture.sync();
    let request = json!({"device_id": "door", "csr": shell_ok(site, csr_command)});
    fs::write(site.folder().join("wish.json"), request.to_string()).unwrap();
    let error = shell_error(site, &curl);
    assert!(error.contains("409"), "{error}");

    let allowed = json!({"attributes": {"enrolment": "allowed"}});
    write(cloud, "PATCH", "devices/door", &allowed);
    fixture.sync();
    shell_ok(site, &curl);
}

#[test]
#[ignore = "system: needs curl"]
fn a_site_joins_only_the_cloud_that_made_its_token() {
    let (fixture, other) = (SiteFixture::start(), Cluster::with(plan(1)));
    let token = fixture.token();
    let other_url = format!(
        "https://localhost:{}",
        other.node(0).listener_address("api").port()
    );
    let error = shell_error(
        fixture.site(),
        &format!("umbel ctl sites join {token} --cloud {other_url}"),
    );
    assert!(error.contains("certificate"), "{error}");

    assert!(
        shell_error(
            fixture.site(),
            &format!("umbel ctl sites join {}", &token[..60])
        )
        .contains("cut off")
    );
    assert!(
        shell_error(fixture.cloud(), &format!("umbel ctl sites join {token}"))
            .contains("cannot be a site")
    );
    assert_eq!(get(fixture.site(), "site-links")["items"], json!([]));

    let curl = format!(
        "curl -sS --cacert ../ca/ca.pem -H 'Authorization: Bearer guess' --data-binary $'\\x01\\x02' {}/api/v1/sites/hq/exchange",
        fixture.line.url()
    );
    assert!(shell_ok(fixture.cloud(), &curl).contains("does not know this site"));

    shell_ok(fixture.site(), &format!("umbel ctl sites join {token}"));
    for node in [fixture.site(), fixture.cloud()] {
        let logs = node.log() + &shell_ok(node, "umbel ctl audit -o json");
        assert!(logs.contains("site-") && !logs.contains(&token[token.len() - 40..]));
    }
}
