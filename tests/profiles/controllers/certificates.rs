//! The certificate service on one node and in a cluster, where metadata changes must also apply on
//! every node immediately.

use std::{collections::BTreeSet, net::SocketAddr, process::Command, thread};

use serde_json::{Value, json};
use umbel_core::time::Timestamp;
use umbel_tests::{Cluster, ClusterOptions, Session, eventually, outcome, request};

use super::{Api, COLONS, Dev, JSON, MAC, SENSOR, WARM, frame, issue, tables};

/// Requests a certificate, retrying while shards move.
fn credentials(service: SocketAddr) -> Value {
    eventually("a certificate is returned", || {
        Some(issue(service, COLONS)).filter(|response| response.status == 200)
    })
    .json()
}

#[test]
#[ignore = "system: needs OpenSSL"]
fn a_controller_gets_the_same_certificate_until_it_is_revoked() {
    let dev = Dev::start(&[]);
    let (api, service) = (dev.api(), dev.at("f2_certificates"));
    let call = |method, path, body: &str| {
        request(service, method, path, &[JSON], body.as_bytes()).unwrap()
    };
    assert_eq!(call("GET", "/health", "").json()["status"], "ok");

    for mac in [
        MAC,
        "02-00-5e-10-00-a1",
        "02:00:5e:10:00:zz",
        "",
        "../../ca",
    ] {
        let refused = issue(service, mac);
        assert_eq!(
            (refused.status, refused.json()),
            (400, json!({"detail": "Invalid MAC format"}))
        );
    }
    for body in ["{}", "", "[]", r#"{"mac":5}"#] {
        assert_eq!(call("POST", "/issue", body).status, 422, "{body}");
    }

    api.send("PUT", "devices/02005e1000c3", &json!({"type": "lock"}));
    assert_eq!(
        issue(service, "02:00:5e:10:00:c3").status,
        403,
        "the device is not a controller"
    );

    let mut first = issue(service, COLONS).json();
    let fields: Vec<_> = first.as_object().unwrap().keys().collect();
    assert_eq!(
        fields,
        ["ca_cert", "client_cert", "expires_at", "mac", "private_key"]
    );

    let text = outcome(
        Command::new("openssl").args(["x509", "-noout", "-text"]),
        first["client_cert"].as_str().unwrap(),
    );
    let text = text.out.replace(' ', "");
    for expected in ["(2048bit)", "sha256WithRSAEncryption", "CN=02005e1000a1"] {
        assert!(text.contains(expected), "{expected}: {text}");
    }

    let time = |text: &Value| Timestamp::parse(text.as_str().unwrap()).unwrap();
    let log = || api.get("provisioning/log")["items"].take();
    let entry = eventually("the issuance is logged", || {
        log()
            .as_array()?
            .iter()
            .find(|entry| entry["outcome"] == "accepted")
            .cloned()
    });
    assert_eq!([&entry["door"], &entry["device"]], ["f2", MAC]);
    assert_eq!(
        (time(&first["expires_at"])
            .since(time(&entry["at"]))
            .as_secs()
            + 3600)
            / 86_400,
        365
    );

    first["mac"] = COLONS.to_uppercase().into();
    assert_eq!(issue(service, &COLONS.to_uppercase()).json(), first);

    let certificates = api.get(&format!("devices/{MAC}/certificates"));
    let id = certificates["items"][0]["id"].as_str().unwrap();
    api.ctl(&["certificate", "deactivate", id]);
    assert_eq!(issue(service, COLONS).status, 403);
    api.ctl(&["certificate", "revoke", id]);
    let second = credentials(service);
    assert_ne!(second["private_key"], first["private_key"]);

    api.ctl(&["certificate", "revoke", "--device", MAC, "--until", "1d"]);
    assert_eq!(issue(service, COLONS).status, 403);
    api.send(
        "POST",
        &format!("devices/{MAC}/certificates/readmit"),
        &json!({}),
    );
    assert_ne!(credentials(service)["private_key"], second["private_key"]);

    let line = second["private_key"]
        .as_str()
        .unwrap()
        .lines()
        .nth(3)
        .unwrap();
    let grep = outcome(
        Command::new("grep")
            .args(["-rlF", "-e", line])
            .arg(dev.folder.path()),
        "",
    );
    assert_eq!(grep.out, "", "no plaintext key in the data or the log");
}

#[test]
fn an_expired_certificate_is_replaced_and_an_unlisted_controller_gets_none() {
    let dev = Dev::start(&[
        ("UMBEL__F2_CERTIFICATES__VALID_FOR", "2s"),
        ("UMBEL__DEVICES__ADMISSION", "listed"),
    ]);
    let service = dev.at("f2_certificates");
    assert_eq!(issue(service, COLONS).status, 403);
    dev.api().send("POST", "controller-metadata", &tables());
    let first = credentials(service);
    eventually("the certificate is replaced", || {
        (credentials(service)["client_cert"] != first["client_cert"]).then_some(())
    });
}

#[test]
fn all_nodes_return_the_same_certificate_and_decode_with_the_latest_metadata() {
    let mut cluster = Cluster::with(ClusterOptions {
        has_certificates: true,
        extra_config: "[f2_certificates]\nbind = \"127.0.0.1:0\"\n",
        ..ClusterOptions::default()
    });

    let services: Vec<_> = cluster
        .running()
        .map(|node| node.listener_address("f2_certificates"))
        .collect();
    let issuance: Vec<_> = services
        .repeat(2)
        .into_iter()
        .map(|address| thread::spawn(move || credentials(address).to_string()))
        .collect();
    let issued: BTreeSet<_> = issuance
        .into_iter()
        .map(|issuance| issuance.join().unwrap())
        .collect();
    assert_eq!(issued.len(), 1);

    let api = |cluster: &Cluster, n| Api(cluster.node(n).listener_address("http"));
    // Retry, because a shard may lack an owner on a busy machine. The changes are idempotent.
    let change = |api: Api, method: &str, path: &str, body: &Value| {
        eventually(path, || {
            (api.raw_request(method, path, &[JSON], body.to_string())
                .status
                < 300)
                .then_some(())
        });
    };

    let assert_decodes = |cluster: &Cluster, n, expected: f64| {
        let mut client = Session::new("gateway");
        eventually("the gateway connects", || {
            (client.try_open(cluster.node(n).listener_address("mqtt")) == Some(0)).then_some(())
        });
        eventually("one frame is accepted", || {
            (client.publish(SENSOR, &frame(WARM).to_string()) == 0).then_some(())
        });
        eventually(format!("node {n} decodes {expected}"), || {
            (api(cluster, n).latest(5, "Temperature") == Some(expected)).then_some(())
        });
    };

    change(api(&cluster, 0), "POST", "controller-metadata", &tables());
    assert_decodes(&cluster, 1, 24.5);
    let mut point = tables()["datapoints"][0].take();
    point["decimals"] = 1.into();
    change(
        api(&cluster, 2),
        "PUT",
        "controller-metadata/datapoints/1",
        &point,
    );
    assert_decodes(&cluster, 1, 245.0);

    for n in cluster.indices() {
        cluster.node_mut(n).kill();
    }
    for n in [1, 2] {
        cluster.node_mut(n).start();
    }
    assert!(
        issued.contains(
            &credentials(cluster.node(2).listener_address("f2_certificates")).to_string()
        )
    );
    eventually("the metadata is there", || {
        api(&cluster, 1)
            .get("controller-metadata/datapoints/1")
            .eq(&point)
            .then_some(())
    });
}
