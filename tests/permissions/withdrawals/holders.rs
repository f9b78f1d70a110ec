//! A device ID changes its holder only when an operator allows it, and the old holder then loses its access.

use serde_json::{Value, json};
use umbel_tests::eventually;

use super::{
    C, T, W,
    claims::{provision, start},
    client_ids::connect,
    platform::Platform,
    wire::Client,
};

fn binding(platform: &Platform, name: &str) -> Value {
    platform.api("GET", &format!("devices/{name}/binding"), &Value::Null)
}

#[test]
fn a_replacement_of_a_blocked_device_enrolls_once() {
    let platform = start();
    let mut claim = connect(&platform.enroll(C::Unattached, T::Tls).with_id("station"));
    let stolen = platform.enroll(C::OwnCertificate, T::Tls);
    let name = &stolen.name;
    let path = format!("devices/{name}");
    assert_eq!(
        binding(&platform, name)["certificate_id"],
        stolen.certificate
    );

    platform.withdraw(W::BlockDevice, &stolen);
    platform.api("DELETE", &path, &Value::Null);
    platform.api("PUT", &path, &json!({}));
    assert_eq!(binding(&platform, name)["state"], "blocked");
    let refusal = provision(&mut claim, name).to_string();
    assert!(refusal.contains("replace-hardware"), "{refusal}");

    let opened = platform.api("POST", &format!("{path}/binding/replace"), &json!({}));
    assert_eq!(opened["state"], "open");
    assert_eq!(provision(&mut claim, name)["thingName"], *name);
    assert_eq!(provision(&mut claim, name)["statusCode"], 409);
    assert_eq!(binding(&platform, name)["state"], "held");
}

#[test]
fn a_new_holder_disconnects_the_old_one_unless_the_aws_api_manages_its_certificate() {
    let platform = start();
    let mut claim = connect(&platform.enroll(C::Unattached, T::Tls).with_id("station"));
    platform.patch("templates/pumps", &json!({"reprovision": "always"}));

    for (credential, status) in [(C::OwnCertificate, "inactive"), (C::Imported, "active")] {
        let old = platform.enroll(credential, T::Tls);
        let mut connection = connect(&old);
        assert_eq!(provision(&mut claim, &old.name)["thingName"], old.name);

        let path = format!("certificates/{}", old.certificate);
        assert_eq!(platform.api("GET", &path, &Value::Null)["status"], status);
        eventually("the connection follows its certificate", || {
            (connection.is_open() == (status == "active")).then_some(())
        });
    }
}

/// Adds a certificate with a new key to the device of `client`.
fn add_certificate(platform: &Platform, client: &Client) -> Client {
    let mut other = client.with_id(&client.id);
    let pem = platform.issue(&mut other);
    platform.register(&other, &pem);
    other
}

fn certificate(platform: &Platform, client: &Client) -> Value {
    platform.api(
        "GET",
        &format!("certificates/{}", client.certificate),
        &Value::Null,
    )
}

#[test]
fn an_operators_certificate_for_new_hardware_ends_the_old_access_at_its_first_use() {
    let platform = start();
    let [kept, replaced, deleted] = [(); 3].map(|()| platform.enroll(C::OwnCertificate, T::Tls));
    platform.api(
        "POST",
        &format!("devices/{}/binding/replace", replaced.name),
        &json!({}),
    );
    platform.withdraw(W::DeleteDevice, &deleted);
    platform.api("PUT", &format!("devices/{}", deleted.name), &json!({}));
    // A unit that is still powered returns by itself.
    drop(connect(&deleted));

    let second = add_certificate(&platform, &kept);
    drop(connect(&second));
    for old in [&replaced, &deleted] {
        let [new, spare] = [(); 2].map(|()| add_certificate(&platform, old));
        let pem = certificate(&platform, &new)["pem"].clone();
        platform.api("POST", "certificates", &json!({"pem": pem}));
        assert_eq!(
            binding(&platform, &old.name)["successors"],
            json!([new.certificate, spare.certificate])
        );
        drop(connect(old));

        drop(connect(&new));
        eventually("the old certificate is inactive", || {
            (certificate(&platform, old)["status"] == "inactive").then_some(())
        });
        assert!(old.connect().is_err());
        assert_eq!(certificate(&platform, &spare)["status"], "active");
        let holder = binding(&platform, &old.name);
        assert_eq!(holder["state"], "held");
        assert_eq!(holder["certificate_id"], new.certificate);
    }

    assert!(certificate(&platform, &second)["last_used"].is_string());
    drop(connect(&kept));
}

#[test]
fn a_thing_that_a_program_creates_again_keeps_its_id() {
    let platform = start();
    let mut claim = connect(&platform.enroll(C::Unattached, T::Tls).with_id("station"));
    let thing = platform.enroll(C::Imported, T::Tls);
    platform.withdraw(W::DeleteDevice, &thing);
    platform.api("PUT", &format!("devices/{}", thing.name), &json!({}));

    assert_eq!(provision(&mut claim, &thing.name)["statusCode"], 409);
}

#[test]
fn a_spare_from_stock_connects_during_a_block_and_uses_up_the_permission() {
    let platform = start();
    let mut claim = connect(&platform.enroll(C::Unattached, T::Tls).with_id("station"));
    let stolen = platform.enroll(C::OwnCertificate, T::Tls);
    let name = &stolen.name;
    let mut spare = stolen.with_id(name);
    let pem = platform.issue(&mut spare);

    platform.withdraw(W::BlockDevice, &stolen);
    platform.api(
        "POST",
        &format!("devices/{name}/binding/replace"),
        &json!({}),
    );
    platform.register(&spare, &pem);
    drop(connect(&spare));
    eventually("the spare holds the ID", || {
        (binding(&platform, name)["state"] == "held").then_some(())
    });

    assert!(stolen.connect().is_err());
    assert_eq!(provision(&mut claim, name)["statusCode"], 409);
}
