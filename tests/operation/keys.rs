//! Support for all device key types.

use std::fs;

use serde_json::json;
use umbel_tests::eventually;

use super::{
    enrolment::{
        create_bootstrap_ca, publish, register, save_certificate, shell_ok, start_tls_node,
    },
    provisioning::{CREATE, REGISTER, TEMPLATE, claim_response, register as registration},
};

/// As `openssl req -newkey` names them.
const KEYS: [(&str, &str); 4] = [
    ("rsa", "rsa:2048"),
    ("p256", "ec -pkeyopt ec_paramgen_curve:P-256"),
    ("p384", "ec -pkeyopt ec_paramgen_curve:P-384"),
    ("ed25519", "ed25519"),
];

#[test]
#[ignore = "system: needs OpenSSL"]
fn every_enrollment_method_signs_every_key_type() {
    let node = start_tls_node();
    create_bootstrap_ca(&node);
    fs::write(node.folder().join("lamps.yaml"), TEMPLATE).unwrap();
    shell_ok(&node, "umbel ctl apply -f lamps.yaml");

    for (kind, key) in KEYS {
        let create_csr = |method: &str| {
            let device = format!("{kind}-{method}");
            shell_ok(
                &node,
                &format!(
                    "openssl req -new -newkey {key} -nodes -keyout {device}.key -subj /CN={device} -out {device}.csr 2>&1"
                ),
            );
            let csr = fs::read_to_string(node.folder().join(format!("{device}.csr")));
            (device, csr.unwrap())
        };
        let assert_connects = |device: &str, stem: &str| {
            let published = publish(&node, device, stem);
            assert_eq!(published.code, Some(0), "{device}: {published:?}");
        };

        let (device, csr) = create_csr("register");
        let body = json!({ "device_id": device, "csr": csr });
        let (status, response) = register(&node, "factory/batch-7", &body);
        assert_eq!(status, 201, "{response}");
        fs::copy(
            node.folder().join(format!("{device}.key")),
            node.folder().join("kept.key"),
        )
        .unwrap();
        save_certificate(node.folder(), &device, &response, "kept.key");
        assert_connects(&device, &device);

        let (device, _) = create_csr("est");
        shell_ok(
            &node,
            &format!(
                "openssl req -in {device}.csr -outform DER | openssl base64 > {device}.b64
                 curl -sSf --cacert ca/ca.pem --cert factory/batch-7.pem --key factory/batch-7.key \
                   -H 'Content-Type: application/pkcs10' --data-binary @{device}.b64 \
                   $API/.well-known/est/simpleenroll | openssl base64 -d \
                   | openssl pkcs7 -inform DER -print_certs -out {device}.pem"
            ),
        );
        assert_connects(&device, &device);

        let (device, _) = create_csr("sign");
        shell_ok(
            &node,
            &format!("umbel ca --dir ca sign {device} --csr {device}.csr --out ."),
        );
        assert_connects(&device, &device);

        let (stem, csr) = create_csr("claim");
        let body = json!({ "certificateSigningRequest": csr });
        let created = claim_response(
            &node,
            "certificates/create-from-csr/json",
            &body,
            "accepted",
        );
        let pem = created["certificatePem"].as_str().unwrap();
        fs::write(node.folder().join(format!("{stem}.pem")), pem).unwrap();
        let registered = claim_response(&node, REGISTER, &registration(&created, kind), "accepted");
        assert_connects(registered["thingName"].as_str().unwrap(), &stem);
    }
}

#[test]
#[ignore = "system: needs Mosquitto and OpenSSL"]
fn rsa_device_keys_can_be_generated() {
    let node = start_tls_node();
    create_bootstrap_ca(&node);
    let is_rsa = |file: &str| {
        let text = shell_ok(&node, &format!("openssl pkey -in {file} -noout -text"));
        text.contains("(2048 bit")
    };
    shell_ok(
        &node,
        "umbel ca --dir ca issue cam-1 --key-type rsa-2048 --out .",
    );
    assert!(is_rsa("cam-1.key"));
    let entered = publish(&node, "cam-1", "cam-1");
    assert_eq!(entered.code, Some(0), "{entered:?}");

    fs::write(node.folder().join("lamps.yaml"), TEMPLATE).unwrap();
    eventually("the default CA exists", || {
        let found = shell_ok(&node, "umbel ctl get authorities");
        found.contains("default").then_some(())
    });
    shell_ok(
        &node,
        "umbel ctl apply -f lamps.yaml
         umbel ca create cameras --device-keys rsa-2048",
    );
    let created = claim_response(&node, CREATE, &json!({}), "accepted");
    let text = |member: &str| created[member].as_str().unwrap();
    fs::write(node.folder().join("lamp.pem"), text("certificatePem")).unwrap();
    fs::write(node.folder().join("lamp.key"), text("privateKey")).unwrap();
    assert!(is_rsa("lamp.key"));
    claim_response(&node, REGISTER, &registration(&created, "1"), "accepted");
    eventually("the issuing CA is trusted", || {
        (publish(&node, "lamp-1", "lamp").code == Some(0)).then_some(())
    });
}
