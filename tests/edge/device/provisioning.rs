//! Provisioning and renewal.

use std::{fs, os::unix::fs::PermissionsExt as _};

use umbel_testbed::Clock;
use umbel_tests::eventually;

use super::Fleet;

const DAY: i64 = 86_400;

const TEMPLATES: &str = r#"
kind: template
name: lamps
spec:
  enabled: true
  document:
    Parameters:
      SerialNumber: {Type: String}
    Resources:
      device:
        Type: AWS::IoT::Thing
        Properties: {ThingName: {"Fn::Join": ["", ["by-", {Ref: SerialNumber}]]}}
      certificate:
        Type: AWS::IoT::Certificate
        Properties: {CertificateId: {Ref: "AWS::IoT::Certificate::Id"}, Status: Active}
---
kind: template
name: acme
spec:
  enabled: true
  document:
    Resources:
      device:
        Type: AWS::IoT::Thing
        Properties: {ThingName: {Ref: "AWS::IoT::Certificate::CommonName"}, ThingTypeName: lamp}
      certificate:
        Type: AWS::IoT::Certificate
        Properties: {CertificateId: {Ref: "AWS::IoT::Certificate::Id"}, Status: Active}
"#;

const BATCH: &str = "--cert factory/batch.pem --key factory/batch.key";

fn with_factories() -> Fleet {
    let fleet = Fleet::start();
    fleet.apply(TEMPLATES);
    fleet.run(
        "set -e
         umbel ca --dir factory init --name Factory
         umbel ca --dir factory issue batch --out factory
         umbel ca --dir factory import factory --bootstrap
         umbel ca --dir acme init --name Acme
         openssl ecparam -genkey -name secp384r1 | sed 's/$/\\r/' > acme/old-format.key
         echo 'extendedKeyUsage = clientAuth' > client.ext
         openssl req -new -key acme/old-format.key -subj /CN=by-maker |
           openssl x509 -req -days 900 -extfile client.ext -CA acme/ca.pem -CAkey acme/ca.key -out acme/by-maker.pem
         umbel ca import acme --certificate acme/ca.pem --newcomers register --template acme
         umbel token create installer | grep -o 'umbel_pat_[A-Za-z0-9_-]*' | head -1 > token",
    );
    fleet
}

#[test]
#[ignore = "system: needs OpenSSL"]
fn every_provisioning_method_yields_an_identity_that_connects_and_renews() {
    let fleet = with_factories();
    let methods = [
        (
            "by-bootstrap",
            format!("by-bootstrap {BATCH} --type camera"),
        ),
        ("by-token", "by-token --token $(cat token)".to_owned()),
        ("by-est", format!("by-est --est {BATCH}")),
        (
            "by-claim",
            format!("--template lamps --parameter SerialNumber=claim {BATCH}"),
        ),
        (
            "by-maker",
            "--own --cert acme/by-maker.pem --key acme/old-format.key".to_owned(),
        ),
    ];

    for (device, arguments) in &methods {
        let provision = format!("umbel-edge --dir {device} provision {arguments} $TO");
        // Fail the last file write, after the server has responded.
        let obstacle = format!("{device}/certs/device.pem.new");
        fleet.fails(
            &format!("mkdir -p {obstacle}; {provision}"),
            2,
            "device.pem",
        );
        let key = fleet.read(&format!("{device}/certs/device.key"));
        if *device == "by-claim" {
            // Retry with the same ownership token, and then with an invalid one.
            fleet.fails(&provision, 2, "device.pem");
            fleet.run(r#"sed -i 's/Token": "/&old/' by-claim/certs/claims.json"#);
        }

        let stdout = fleet.run(&format!("rmdir {obstacle}; {provision}"));
        assert!(stdout.starts_with(&format!("{device} is provisioned")));
        let certificate = fleet.read(&format!("{device}/certs/device.pem"));
        assert!(fleet.run(&provision).contains("was provisioned already"));
        assert_eq!(fleet.read(&format!("{device}/certs/device.key")), key);
        assert_eq!(
            fleet.read(&format!("{device}/certs/device.pem")),
            certificate
        );
        let metadata = fs::metadata(fleet.path(&format!("{device}/certs/device.key")));
        assert_eq!(metadata.unwrap().permissions().mode() & 0o777, 0o600);
    }

    fleet.run(&format!(
        "umbel device --dir by-umbel register by-umbel {BATCH} $TO"
    ));
    let devices: Vec<&str> = methods
        .iter()
        .map(|(device, _)| *device)
        .chain(["by-umbel"])
        .collect();
    let _agents: Vec<_> = devices
        .iter()
        .map(|device| fleet.agent(device, ""))
        .collect();
    let fingerprint = |device: &&str| {
        fleet.wait_for_status(device, "/is_connected", true)["certificate"]["fingerprint"].clone()
    };
    let before: Vec<_> = devices.iter().map(fingerprint).collect();
    fleet.wait_for_api("devices/by-bootstrap", "/type", "camera");
    fleet.wait_for_api("devices/by-maker", "/type", "lamp");

    fleet.apply("{kind: rollout, name: renew, spec: {targets: {query: 'id:by-*'}, action: {renew_certificate: {}}}}");
    for (device, before) in devices.iter().zip(before) {
        fleet.wait_for_api(
            &format!("devices/{device}/executions"),
            "/items/0/status",
            "succeeded",
        );
        assert_ne!(fingerprint(device), before, "{device}");
    }

    let copy = format!("umbel-edge --dir copy provision by-bootstrap {BATCH}");
    fleet.fails(&format!("{copy} $TO"), 3, "409");
    fleet.fails(
        &format!("{copy} $(echo $TO | sed s,data/ca,acme,)"),
        2,
        "is not trusted",
    );
    fleet.fails(
        &format!("umbel-edge --dir by-est provision other {BATCH} $TO"),
        2,
        "the folder of by-est",
    );
    fleet.fails("umbel-edge --dir by-est run", 1, "in use");
    fleet.fails("umbel-edge --dir copy run", 3, "not provisioned");

    fleet.run("umbel ctl certificate revoke --device by-token");
    eventually("the status reports the revocation", || {
        let status = fleet.attempt("umbel-edge --dir by-token status");
        (status.code == Some(1) && status.out.contains("revoked")).then_some(())
    });
}

#[test]
fn reprovisioning_fixes_a_corrupt_key_and_wrong_cas() {
    let fleet = Fleet::start();
    fleet.provision("box");
    fleet.write("box/certs/device.key", "");
    fleet.write("box/certs/ca_chain.pem", "");
    let provision =
        "umbel-edge --dir box provision --own --cert issued/box.pem --key issued/box.key $TO";
    fleet.fails(provision, 2, "no private key");
    fleet.run(&format!("{provision} --again"));
    let _agent = fleet.agent("box", "");
    fleet.wait_for_status("box", "/is_connected", true);
}

#[test]
#[ignore = "system: needs OpenSSL"]
fn key_encryption_is_compatible_with_openssl() {
    let fleet = Fleet::start();
    fleet.provision("safe");
    fleet.write("device-key", "open sesame\n");
    let provision =
        "umbel-edge --dir safe provision --own --cert issued/safe.pem --key issued/safe.key $TO";
    fleet.run(&format!(
        "{provision} --passphrase-command 'cat device-key'"
    ));
    assert!(
        fleet
            .read("safe/certs/device.key")
            .starts_with("-----BEGIN ENCRYPTED PRIVATE KEY")
    );
    let public =
        fleet.run("openssl pkey -in safe/certs/device.key -passin file:device-key -pubout");
    assert_eq!(
        public,
        fleet.run("openssl pkey -in issued/safe.key -pubout")
    );

    fleet.run("openssl pkcs8 -topk8 -in issued/safe.key -passout file:device-key -out safe/certs/device.key");
    fleet.fails("umbel-edge --dir safe run", 2, "is encrypted");
    fleet.fails(
        "UMBEL_EDGE_PASSPHRASE=barley umbel-edge --dir safe run",
        2,
        "does not decrypt",
    );
    let credentials = vec![("CREDENTIALS_DIRECTORY".to_owned(), ".".to_owned())];
    let _agent = fleet.agent_with("safe", "--passphrase-credential device-key", credentials);
    fleet.wait_for_status("safe", "/is_connected", true);
}

#[test]
#[ignore = "system: needs libfaketime"]
fn renewal_uses_server_time_and_keeps_the_old_certificate_until_the_new_one_works() {
    let fleet = Fleet::start();
    let clock = Clock::create(fleet.node.folder()).unwrap();
    fleet.provision("young");
    fleet.provision("due");

    fleet.write("client.ext", "extendedKeyUsage = clientAuth\n");
    clock.set(-25 * DAY).unwrap();
    let sign = "openssl req -new -key due/certs/device.key -subj /CN=due |
                openssl x509 -req -days 30 -extfile client.ext -CA data/ca/ca.pem -CAkey data/ca/ca.key -out due/certs/device.pem";
    umbel_testbed::run_checked(fleet.shell(sign).envs(clock.environment())).unwrap();
    let (old, young_pem) = (
        fleet.read("due/certs/device.pem"),
        fleet.read("young/certs/device.pem"),
    );

    // Set the clock to long before all certificates, including the server's.
    clock.set(-15_000 * DAY).unwrap();
    let agent = fleet.agent_with("due", "", clock.environment());
    eventually("the certificate is renewed", || {
        (fleet.read("due/certs/device.pem") != old).then_some(())
    });

    let mut status = fleet.shell("umbel-edge --dir due status");
    let outcome = umbel_tests::outcome(status.envs(clock.environment()), "");
    assert!(
        outcome.out.contains(" days behind the server's"),
        "{outcome:?}"
    );
    drop(agent);

    // Simulate a power failure after the server saw the new certificate and before it was
    // installed.
    let new = fleet.read("due/certs/device.pem");
    fleet.write("due/certs/device.next.pem", &new);
    fleet.write("due/certs/device.pem", &old);
    let agent = fleet.agent("due", "");
    eventually("the new certificate is installed", || {
        (fleet.read("due/certs/device.pem") == new).then_some(())
    });
    drop(agent);

    // Set the clock to long after their expiry, with a pending certificate that the server rejects.
    fleet.run(
        "openssl req -x509 -key young/certs/device.key -subj /CN=young -addext basicConstraints=CA:FALSE -out young/certs/device.next.pem",
    );
    clock.set(15_000 * DAY).unwrap();
    let _agent = fleet.agent_with("young", "", clock.environment());
    let status = fleet.wait_for_status("young", "/is_connected", true);
    assert!(
        status["renewal_error"]
            .as_str()
            .unwrap()
            .contains("has not worked")
    );
    fleet.run("umbel-edge --dir young send event {}");
    fleet.wait_for_status("young", "/queue/delivered", 1);
    assert_eq!(fleet.read("young/certs/device.pem"), young_pem);
}
