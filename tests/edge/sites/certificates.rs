//! The authority of a site, and whose certificates open which end.

use std::fs;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde_json::{Value, json};
use umbel_tests::{Cluster, Member, eventually};

use super::{Pair, done, get, plan, refusal, shell, write};

/// Has a node sign a certificate, as a device that enrols there gets it; where certificate and key lie, without their endings.
fn enrol(node: &Member, device: &str) -> String {
    let request = format!(
        "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {device}.key -subj /CN={device}"
    );
    let wish = json!({"device_id": device, "csr": done(node, &request)}).to_string();
    let json = [("content-type", "application/json")];
    let made = node
        .http("POST", "/api/v1/devices/register", &json, wish.as_bytes())
        .unwrap();
    assert_eq!(made.status, 201, "{}", made.text());
    let pair = node.folder().join(device).display().to_string();
    for (member, ending) in [("device_cert", "pem"), ("ca_chain", "trusted")] {
        let pem = BASE64.decode(made.json()["certificate"][member].as_str().unwrap());
        fs::write(format!("{pair}.{ending}"), pem.unwrap()).unwrap();
    }
    pair
}

/// Whether a node lets in the device of a certificate.
fn lets_in(node: &Member, pair: &str) -> bool {
    let (device, port) = (pair.rsplit('/').next().unwrap(), node.at("mqtts").port());
    let line = format!(
        "mosquitto_pub -h localhost -p {port} --cafile ../ca/ca.pem --cert {pair}.pem --key {pair}.key -V 5 \
         -i {device} -q 1 -t umbel/devices/{device}/hello -m 1"
    );
    // A publish that is refused is only a warning.
    let done = shell(node, &line);
    done.code == Some(0) && !done.error.contains("Not authorized")
}

fn comes_in(node: &Member, pair: &str) {
    eventually(format!("{pair} is let in"), || {
        lets_in(node, pair).then_some(())
    });
}

#[test]
#[ignore = "system: needs Mosquitto and OpenSSL"]
fn a_site_enrols_its_devices_without_the_cloud_and_speaks_for_no_others() {
    let pair = Pair::start();
    let (site, cloud) = (pair.site(), pair.cloud());
    let (ours, theirs) = (enrol(cloud, "ours"), enrol(cloud, "theirs"));
    write(cloud, "PATCH", "devices/ours", &json!({"site": "hq"}));
    pair.join("");
    pair.sync();
    let authority = |node| {
        let shown = done(node, "umbel ctl get authority site-link-hq -o json");
        serde_json::from_str::<Value>(&shown).unwrap()["spec"].clone()
    };
    assert_eq!(
        authority(cloud)["certificate"],
        authority(site)["certificate"]
    );
    assert_eq!(authority(cloud)["key"], Value::Null);

    pair.line.cut();
    let (new, forged) = (enrol(site, "new"), enrol(site, "theirs"));
    comes_in(site, &new);
    comes_in(site, &ours);
    pair.line.mend();
    pair.sync();
    comes_in(cloud, &new);
    assert!(!lets_in(cloud, &forged));
    assert!(lets_in(cloud, &theirs));
    write(site, "DELETE", "devices/theirs", &Value::Null);
    assert!(!lets_in(site, &theirs));
    // It leads to the cloud's authority for others, too.
    fs::write(
        cloud.folder().join("site.pem"),
        authority(cloud)["certificate"].as_str().unwrap(),
    )
    .unwrap();
    done(
        cloud,
        &format!(
            "openssl verify -purpose sslclient -CAfile ../ca/ca.pem -untrusted site.pem {new}.pem"
        ),
    );

    // No device of the cloud is told to trust a site.
    done(
        cloud,
        &format!("cmp {}.trusted ../ca/ca.pem", enrol(cloud, "late")),
    );

    // A site cannot throw out what is on record in the cloud by calling it its own.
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
            !lets_in(site, revoked) && !lets_in(cloud, revoked),
            "{revoked}"
        );
    }

    write(site, "POST", "devices/new/certificates/revoke", &json!({}));
    pair.sync();
    assert!(lets_in(cloud, &theirs));

    done(cloud, &format!("cat site.pem >> {last}.pem"));
    assert!(lets_in(cloud, &last));
    done(cloud, "umbel ctl sites unlink hq");
    assert!(!lets_in(cloud, &last));
    assert!(lets_in(site, &last));
}

#[test]
#[ignore = "system: needs Mosquitto and OpenSSL"]
fn a_revocation_at_a_site_that_has_not_seen_the_move_counts_and_a_ban_is_logged() {
    let pair = Pair::start();
    let (site, cloud) = (pair.site(), pair.cloud());
    let stolen = enrol(cloud, "stolen");
    write(cloud, "PATCH", "devices/stolen", &json!({"site": "hq"}));
    pair.join("");
    pair.sync();
    comes_in(cloud, &stolen);
    pair.line.cut();
    write(cloud, "PATCH", "devices/stolen", &json!({"site": "other"}));
    let ban = json!({"until": "2100-01-01T00:00:00Z"});
    write(site, "POST", "devices/stolen/certificates/revoke", &ban);
    pair.line.mend();
    pair.sync();
    assert!(!lets_in(cloud, &stolen));
    let lost = pair.conflicts("device=stolen");
    assert!(
        lost.iter().any(|one| one[0] == "ban" && one[2] == "moved"),
        "{lost:?}"
    );
}

#[test]
#[ignore = "system: needs curl, Mosquitto and OpenSSL"]
fn a_device_with_a_certificate_of_its_maker_enrols_at_a_site() {
    let pair = Pair::start();
    let (site, cloud) = (pair.site(), pair.cloud());
    done(cloud, "umbel ca --dir factory init --name Factory");
    done(cloud, "umbel ca --dir factory issue batch --out factory");
    done(cloud, "umbel ca --dir factory import factory --bootstrap");
    pair.join("");
    pair.sync();
    let batch = cloud.folder().join("factory/batch").display().to_string();
    let call = format!(
        "curl -fsS --cacert ../ca/ca.pem --cert {batch}.pem --key {batch}.key -H 'Content-Type: application/json' \
         -d @wish.json https://localhost:{}/api/v1/devices/register",
        site.at("api").port()
    );
    let request = "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout cam.key -subj /CN=cam";
    let wish = json!({"device_id": "cam", "csr": done(site, request)});
    fs::write(site.folder().join("wish.json"), wish.to_string()).unwrap();
    eventually("the site enrols it", || {
        shell(site, &call).code.filter(|code| *code == 0)
    });
    assert!(!lets_in(site, &batch));
}

#[test]
#[ignore = "system: needs curl"]
fn a_site_joins_only_the_cloud_that_made_its_token() {
    let (pair, other) = (Pair::start(), Cluster::with(plan(1)));
    let token = pair.token();
    let elsewhere = format!("https://localhost:{}", other.node(0).at("api").port());
    let why = refusal(
        pair.site(),
        &format!("umbel ctl sites join {token} --cloud {elsewhere}"),
    );
    assert!(why.contains("certificate"), "{why}");
    assert!(
        refusal(
            pair.site(),
            &format!("umbel ctl sites join {}", &token[..60])
        )
        .contains("cut off")
    );
    assert!(
        refusal(pair.cloud(), &format!("umbel ctl sites join {token}"))
            .contains("cannot be a site")
    );
    assert_eq!(get(pair.site(), "site-links")["items"], json!([]));
    let call = format!(
        "curl -sS --cacert ../ca/ca.pem -H 'Authorization: Bearer guess' --data-binary $'\\x01\\x02' {}/api/v1/sites/hq/exchange",
        pair.line.url()
    );
    assert!(done(pair.cloud(), &call).contains("does not know this site"));
    done(pair.site(), &format!("umbel ctl sites join {token}"));
    for node in [pair.site(), pair.cloud()] {
        let told = node.log() + &done(node, "umbel ctl audit -o json");
        assert!(told.contains("site-") && !told.contains(&token[token.len() - 40..]));
    }
}
