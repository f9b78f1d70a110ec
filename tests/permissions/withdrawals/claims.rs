//! A claim certificate can provision the ID with which it connects, until something else uses that ID.

use std::{sync::Barrier, thread};

use serde_json::{Map, Value, json};
use umbel_tests::eventually;

use super::{
    C, T, W,
    client_ids::connect,
    platform::{Platform, policy},
    wire::{Client, Connection},
};

const REGISTER: &str = "$aws/provisioning-templates/pumps/provision/json";

pub(super) fn define_template(platform: &Platform) {
    define_template_with_status(platform, "Active");
}

fn define_template_with_status(platform: &Platform, status: &str) {
    let document = json!({"Parameters": {"Name": {"Type": "String"}}, "Resources": {
        "thing": {"Type": "AWS::IoT::Thing", "Properties": {"ThingName": {"Ref": "Name"}}},
        "certificate": {"Type": "AWS::IoT::Certificate", "Properties": {"CertificateId": {"Ref": "AWS::IoT::Certificate::Id"}, "Status": status}},
        "policy": {"Type": "AWS::IoT::Policy", "Properties": {"PolicyName": "own"}}}});
    platform.put(
        "templates/pumps",
        &json!({"enabled": true, "document": document}),
    );
}

pub(super) fn start() -> Platform {
    start_with_admission("listed")
}

fn start_with_admission(admission: &str) -> Platform {
    let platform = Platform::start_with_admission(admission);
    platform.reset(false);
    define_template(&platform);
    platform
}

/// Requests a certificate, and returns the body that registers it.
fn registration(claim: &mut Connection, name: &str) -> Value {
    let keys = claim.request("$aws/certificates/create/json", &json!({}));
    let token = &keys["certificateOwnershipToken"];
    json!({"certificateOwnershipToken": token, "parameters": {"Name": name}})
}

pub(super) fn provision(claim: &mut Connection, name: &str) -> Value {
    let body = registration(claim, name);
    claim.request(REGISTER, &body)
}

fn heartbeat(platform: &Platform, name: &str) {
    platform.api("POST", &format!("devices/{name}/heartbeat"), &json!({}));
}

fn link(cloud: &Platform, site: &Platform) {
    let request = json!({"urls": [cloud.api_url()]});
    let token = cloud.api("POST", "sites/hq/link/token", &request);
    site.api("POST", "site-links", &json!({"token": token["token"]}));
}

fn sync(cloud: &Platform, site: &Platform) {
    eventually("both sides have sent their changes", || {
        site.api("POST", "sites/hq/link/sync", &Value::Null);
        let is_idle =
            |side: &Platform| side.api("GET", "sites/hq/link", &Value::Null)["to_send"] == 0;
        (is_idle(cloud) && is_idle(site)).then_some(())
    });
}

#[test]
fn a_claim_cannot_provision_a_device_that_uses_only_https() {
    let platform = start();
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    // The cluster trusts the CA of these devices, but has no record of their certificates.
    let [earlier, later, heartbeats] = ["earlier", "later", "heartbeats"].map(|name| {
        platform.api("PUT", &format!("devices/{name}"), &json!({}));
        let mut device = platform.enroll(C::OwnCertificate, T::NativeApi);
        name.clone_into(&mut device.name);
        platform.issue(&mut device);
        device
    });
    assert!(earlier.try_access().is_some());
    // The claim can connect only until the node has recorded the device's certificate in the background.
    let claimant = claim_certificate.with_id(&earlier.name);
    if let Ok(mut claim) = claimant.connect() {
        assert_eq!(provision(&mut claim, &earlier.name)["statusCode"], 409);
    }
    eventually("the claim is rejected", || {
        let error = claimant.connect().err()?;
        error.contains("has other credentials").then_some(())
    });

    let names = [&later.name, &heartbeats.name];
    let claims = names.map(|name| connect(&claim_certificate.with_id(name)));
    assert!(later.try_access().is_some());
    heartbeat(&platform, &heartbeats.name);
    for (name, mut claim) in names.into_iter().zip(claims) {
        assert_eq!(provision(&mut claim, name)["statusCode"], 409, "{name}");
    }

    platform.api("PUT", "devices/unused", &json!({}));
    let mut claim = connect(&claim_certificate.with_id("unused"));
    assert_eq!(provision(&mut claim, "unused")["thingName"], "unused");
}

#[test]
fn a_claim_cannot_provision_a_device_that_is_in_service_across_a_site_link() {
    let [cloud, site] = [(); 2].map(|()| start());
    let plain = cloud.enroll(C::ClientId, T::Tcp);
    // Each platform numbers its devices from zero.
    site.enroll(C::Anonymous, T::Tcp);
    let [cloud_claim, site_claim] = [&cloud, &site].map(|side| side.enroll(C::Unattached, T::Tls));
    let names = ["before-report", "after-report", "heartbeats", "unused"];
    for name in names.into_iter().chain(["at-site"]) {
        cloud.api("PUT", &format!("devices/{name}"), &json!({"site": "hq"}));
    }
    link(&cloud, &site);
    sync(&cloud, &site);

    let claims = names.map(|name| connect(&site_claim.with_id(name)));
    let mut claim_in_cloud = connect(&cloud_claim.with_id("at-site"));
    drop(connect(&plain.with_id("before-report")));
    heartbeat(&site, "at-site");
    sync(&cloud, &site);
    drop(connect(&plain.with_id("after-report")));
    heartbeat(&cloud, "heartbeats");
    sync(&cloud, &site);

    for (name, mut claim) in names.into_iter().zip(claims) {
        let response = provision(&mut claim, name);
        if name == "unused" {
            assert_eq!(response["thingName"], name, "{response}");
        } else {
            assert_eq!(response["statusCode"], 409, "{name}");
        }
    }
    assert_eq!(provision(&mut claim_in_cloud, "at-site")["statusCode"], 409);
}

#[test]
fn a_claim_provisions_the_replacement_of_a_deleted_device() {
    let platform = start();
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    for _ in 0..2 {
        platform.api("PUT", "devices/pump", &json!({}));
        let mut claim = connect(&claim_certificate.with_id("pump"));
        eventually("the claim provisions the device", || {
            (provision(&mut claim, "pump")["thingName"] == "pump").then_some(())
        });
        eventually("the enrollment is recorded", || {
            let device = platform.api("GET", "devices/pump", &Value::Null);
            device["attributes"]["enrolment"].is_string().then_some(())
        });
        assert_eq!(provision(&mut claim, "pump")["statusCode"], 409);
        platform.api("DELETE", "devices/pump", &Value::Null);
    }
}

#[test]
fn a_claim_connects_as_a_device_with_other_credentials_only_if_it_may_enroll_again() {
    let platform = start();
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    for (credential, transport) in [(C::OwnCertificate, T::Tls), (C::ClientId, T::Tcp)] {
        let device = platform.enroll(credential, transport);
        drop(connect(&device));
        let claimant = claim_certificate.with_id(&device.name);
        let error = claimant.connect().err().unwrap_or_default();
        assert!(error.contains("enrolment=allowed"), "{error}");

        let patch = json!({"attributes": {"enrolment": "allowed"}});
        platform.api("PATCH", &format!("devices/{}", device.name), &patch);
        let response = provision(&mut connect(&claimant), &device.name);
        assert_eq!(response["thingName"], device.name, "{response}");
    }
}

#[test]
fn a_claim_holds_the_session_of_another_credential_only_while_it_may_enroll() {
    let platform = start();
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    let device = platform.enroll(C::ClientId, T::Tcp);
    let claimant = claim_certificate.with_id(&device.name);
    let path = format!("devices/{}", device.name);
    let set_marker =
        |value| platform.api("PATCH", &path, &json!({"attributes": {"enrolment": value}}));
    let wait_until_offline = || {
        eventually("the device is offline", || {
            (platform.api("GET", &path, &Value::Null)["state"] == "offline").then_some(())
        });
    };

    for stays_connected in [true, false] {
        drop(device.connect_persistent().unwrap());
        wait_until_offline();
        set_marker("allowed");
        let claim = claimant.connect_persistent().unwrap();
        assert!(!claim.is_resumed);
        let claim = stays_connected.then_some(claim);
        if claim.is_none() {
            wait_until_offline();
        }

        set_marker("blocked");
        if let Some(mut claim) = claim {
            eventually("the connection closes", || (!claim.is_open()).then_some(()));
        }
    }
    device.connect().unwrap();
}

#[test]
fn revoked_certificates_of_a_deleted_device_do_not_keep_its_id() {
    let platform = start();
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    let device = platform.enroll(C::OwnCertificate, T::Tls);
    let path = format!("devices/{}", device.name);
    platform.withdraw(W::RevokeCertificate, &device);
    platform.api("DELETE", &path, &Value::Null);
    platform.api("PUT", &path, &json!({}));

    let mut claim = claim_certificate.with_id(&device.name).connect().unwrap();
    assert_eq!(
        provision(&mut claim, &device.name)["thingName"],
        device.name
    );
}

#[test]
fn a_withdrawal_disconnects_a_claim_from_a_device_that_has_never_connected() {
    let platform = start();
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    let device = platform.enroll(C::OwnCertificate, T::Tls);
    let path = format!("devices/{}", device.name);
    platform.api(
        "PATCH",
        &path,
        &json!({"attributes": {"enrolment": "allowed"}}),
    );
    let mut claim = connect(&claim_certificate.with_id(&device.name));

    platform.api("PATCH", &path, &json!({"attributes": {"enrolment": null}}));
    eventually("the connection closes", || (!claim.is_open()).then_some(()));
    eventually("the device is offline", || {
        (platform.api("GET", &path, &Value::Null)["state"] == "offline").then_some(())
    });
}

#[test]
fn only_one_of_two_simultaneous_claims_provisions_an_id() {
    let platform = start();
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    for round in 0..10 {
        let name = format!("pump-{round}");
        platform.api("PUT", &format!("devices/{name}"), &json!({}));
        let barrier = Barrier::new(2);
        let succeeds = |station: &str| {
            let mut claim = connect(&claim_certificate.with_id(station));
            let body = registration(&mut claim, &name);
            barrier.wait();
            claim.request(REGISTER, &body)["thingName"] == name
        };
        thread::scope(|scope| {
            let first = scope.spawn(|| succeeds("station-1"));
            assert_ne!(succeeds("station-2"), first.join().unwrap(), "{name}");
        });
    }
}

fn allow_enrollment(platform: &Platform, name: &str) {
    let patch = json!({"attributes": {"enrolment": "allowed"}});
    platform.api("PATCH", &format!("devices/{name}"), &patch);
}

#[test]
fn a_replacement_can_repeat_its_request_until_it_uses_its_new_certificate() {
    let platform = start();
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    let device = platform.enroll(C::OwnCertificate, T::Tls);
    drop(connect(&device));
    allow_enrollment(&platform, &device.name);

    let claimant = claim_certificate.with_id(&device.name);
    let mut claim = connect(&claimant);
    let keys = claim.request("$aws/certificates/create/json", &json!({}));
    let body = json!({"certificateOwnershipToken": keys["certificateOwnershipToken"], "parameters": {"Name": device.name}});
    assert_eq!(claim.request(REGISTER, &body)["thingName"], device.name);
    eventually("the enrollment is recorded", || {
        let record = platform.api("GET", &format!("devices/{}", device.name), &Value::Null);
        (record["attributes"]["enrolment"] != "allowed").then_some(())
    });
    assert!(claim.is_open());
    drop(claim);

    let mut claim = claimant.connect().unwrap();
    assert_eq!(claim.request(REGISTER, &body)["thingName"], device.name);
    assert_eq!(provision(&mut claim, &device.name)["statusCode"], 409);

    let mut replacement = claim_certificate.with_id(&device.name);
    let [pem, key] = ["certificatePem", "privateKey"].map(|field| keys[field].as_str().unwrap());
    platform.install(&mut replacement, pem, key);
    let mut connection = connect(&replacement);
    assert!(claimant.connect().is_err());

    // The unused certificate of a renewal does not readmit the claim.
    platform.put("policies/own", &policy("Allow", &["*"]));
    drop(connection);
    connection = connect(&replacement);
    assert_eq!(
        provision(&mut connection, &device.name)["thingName"],
        device.name
    );
    drop(connection);
    eventually("the claim is rejected", || {
        claimant
            .connect()
            .err()
            .filter(|error| error.contains("enrolment=allowed"))
    });
}

#[test]
fn a_claim_is_disconnected_when_its_replacement_uses_only_https() {
    let platform = start();
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    for sends_heartbeats in [false, true] {
        let mut device = platform.enroll(C::OwnCertificate, T::NativeApi);
        allow_enrollment(&platform, &device.name);
        let use_https = |device: &Client| {
            if sends_heartbeats {
                heartbeat(&platform, &device.name);
            } else {
                assert!(device.try_access().is_some());
            }
        };

        // The old hardware must not interrupt the replacement.
        let mut claim = connect(&claim_certificate.with_id(&device.name));
        use_https(&device);
        let keys = claim.request("$aws/certificates/create/json", &json!({}));
        let body = json!({"certificateOwnershipToken": keys["certificateOwnershipToken"], "parameters": {"Name": device.name}});
        assert_eq!(claim.request(REGISTER, &body)["thingName"], device.name);

        let [pem, key] =
            ["certificatePem", "privateKey"].map(|field| keys[field].as_str().unwrap());
        platform.install(&mut device, pem, key);
        eventually("the connection closes", || {
            use_https(&device);
            let record = platform.api("GET", &format!("devices/{}", device.name), &Value::Null);
            assert!(!sends_heartbeats || record["state"] == "online", "{record}");
            (!claim.is_open()).then_some(())
        });
    }
}

#[test]
fn a_claim_is_disconnected_when_another_method_provisions_the_device() {
    let platform = start();
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    let device = platform.enroll(C::OwnCertificate, T::Tls);
    allow_enrollment(&platform, &device.name);
    let mut claim = connect(&claim_certificate.with_id(&device.name));

    let path = format!("devices/{}/certificates", device.name);
    platform.api("POST", &path, &json!({}));
    eventually("the connection closes", || (!claim.is_open()).then_some(()));
}

#[test]
fn a_recorded_certificate_protects_its_id_until_its_revocation_or_a_deletion() {
    let platform = start_with_admission("open");
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    let mut claim = connect(&claim_certificate.with_id("station"));
    let [used, revoked] = [(); 2].map(|()| platform.enroll(C::OwnCertificate, T::Tls));
    let delete = |name| platform.api("DELETE", &format!("devices/{name}"), &Value::Null);
    let imported = platform.enroll(C::Imported, T::Tls);
    delete(&imported.name);
    for device in [&used, &revoked] {
        let response = provision(&mut claim, &device.name);
        assert_eq!(response["statusCode"], 409, "{response}");
        assert!(
            response.to_string().contains(&device.certificate),
            "{response}"
        );
    }

    platform.withdraw(W::RevokeCertificate, &revoked);
    drop(connect(&used));
    delete(&used.name);
    eventually("the first use is recorded", || {
        let path = format!("certificates/{}", used.certificate);
        platform.api("GET", &path, &Value::Null)["last_used"]
            .is_string()
            .then_some(())
    });
    for device in [&used, &revoked, &imported] {
        assert_eq!(
            provision(&mut claim, &device.name)["thingName"],
            device.name
        );
    }
}

#[test]
fn a_recorded_certificate_protects_its_id_after_a_request_that_is_no_sign_of_life() {
    let platform = start();
    let mut claim = connect(&platform.enroll(C::Unattached, T::Tls).with_id("station"));
    let device = platform.enroll(C::OwnCertificate, T::AwsApi);
    let path = format!("devices/{}", device.name);
    assert!(device.try_access().is_some());
    eventually("the first use is recorded", || {
        let path = format!("certificates/{}", device.certificate);
        platform.api("GET", &path, &Value::Null)["last_used"]
            .is_string()
            .then_some(())
    });
    assert_eq!(provision(&mut claim, &device.name)["statusCode"], 409);

    platform.api("DELETE", &path, &Value::Null);
    platform.api("PUT", &path, &json!({}));
    assert_eq!(
        provision(&mut claim, &device.name)["thingName"],
        device.name
    );
}

#[test]
fn a_recorded_bootstrap_certificate_does_not_protect_the_id_that_it_names() {
    let platform = start_with_admission("open");
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    let mut factory = platform.enroll(C::Bootstrap, T::Tls);
    let pem = platform.issue(&mut factory);
    platform.api(
        "POST",
        "certificates",
        &json!({"pem": pem, "device": "pump"}),
    );

    let mut claim = connect(&claim_certificate.with_id("station"));
    assert_eq!(provision(&mut claim, "pump")["thingName"], "pump");
}

#[test]
fn a_device_without_room_for_the_marker_is_provisioned_once() {
    let platform = start();
    let attributes: Map<_, _> = (0..50)
        .map(|number| (format!("a{number}"), "on".into()))
        .collect();
    let mut claim = connect(&platform.enroll(C::Unattached, T::Tls).with_id("station"));

    for name in ["Active", "Inactive", "PENDING_ACTIVATION"] {
        define_template_with_status(&platform, name);
        platform.api(
            "PUT",
            &format!("devices/{name}"),
            &json!({"attributes": attributes}),
        );
        let body = registration(&mut claim, name);
        assert_eq!(claim.request(REGISTER, &body)["thingName"], name);
        assert_eq!(claim.request(REGISTER, &body)["thingName"], name);

        let other_body = registration(&mut claim, name);
        eventually("the node has given up the marker", || {
            let response = claim.request(REGISTER, &other_body);
            assert_eq!(response["thingName"], Value::Null);
            response
                .to_string()
                .contains("already has the certificate")
                .then_some(())
        });
    }
}

#[test]
fn a_repeated_claim_keeps_the_approval_of_its_certificate() {
    let platform = start_with_admission("open");
    let mut claim = connect(&platform.enroll(C::Unattached, T::Tls).with_id("station"));
    for status in ["Inactive", "PENDING_ACTIVATION"] {
        define_template_with_status(&platform, status);
        let keys = claim.request("$aws/certificates/create/json", &json!({}));
        let body = json!({"certificateOwnershipToken": keys["certificateOwnershipToken"], "parameters": {"Name": status}});
        assert_eq!(claim.request(REGISTER, &body)["thingName"], status);

        let path = format!("certificates/{}", keys["certificateId"].as_str().unwrap());
        platform.api("POST", &format!("{path}/activate"), &json!({}));
        assert_eq!(claim.request(REGISTER, &body)["thingName"], status);
        assert_eq!(platform.api("GET", &path, &Value::Null)["status"], "active");
    }
}

#[test]
fn a_claim_can_repeat_a_request_that_is_still_in_progress() {
    let platform = start_with_admission("open");
    let claim_certificate = platform.enroll(C::Unattached, T::Tls);
    let mut first = connect(&claim_certificate.with_id("first"));
    for round in 0..10 {
        let name = format!("pump-{round}");
        if round == 5 {
            define_template_with_status(&platform, "PENDING_ACTIVATION");
        }
        let body = registration(&mut first, &name);
        let barrier = Barrier::new(2);
        let register = |claim: &mut Connection| {
            barrier.wait();
            let response = claim.request(REGISTER, &body);
            assert_eq!(response["thingName"], name, "{response}");
        };
        thread::scope(|scope| {
            scope.spawn(|| register(&mut connect(&claim_certificate.with_id("second"))));
            register(&mut first);
        });
    }
}

#[test]
fn an_imported_certificate_that_was_never_activated_does_not_keep_its_id() {
    let platform = start();
    let mut claim_certificate = platform.enroll(C::Unattached, T::Tls);
    let mut claim = connect(&claim_certificate.with_id("station"));
    platform.api("PUT", "devices/pump", &json!({}));
    let pem = platform.issue(&mut claim_certificate);
    let item = json!({"pem": pem, "status": "PENDING_ACTIVATION", "thing": "pump", "policies": []});
    let result = platform.api(
        "POST",
        "imports/aws",
        &json!({"items": [{"certificate": item}]}),
    );
    assert_eq!(result["errors"], json!([null]));

    assert_eq!(provision(&mut claim, "pump")["thingName"], "pump");
}
