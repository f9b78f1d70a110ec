//! A node with two sites. The site `plant` has data that a user of the site `hq` must never reach.

use std::{fs, path::PathBuf};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::{Value, json};
use umbel_core::{certificates::KeyKind, ids::DeviceId};
use umbel_pki::DeviceKey;
use umbel_tests::{ConfiguredNode, HttpResponse, Session, TestCa, eventually};

use super::client::{https, sha256, signature, tls};

/// Marks data of the plant.
pub(super) const SECRET: &str = "plant-only-secret";

const CONFIG: &str = r#"
[cluster]
shards = 4

[tls]
ca = "@/ca/ca.pem"
certificate = "@/ca/server.pem"
key = "@/ca/server.key"

[api]
bind = "127.0.0.1:0"
requests_per_minute = 1000000

[aws]
bind = "127.0.0.1:0"

[policy]
inline = "Policy_*"

[monitoring]
bind = "127.0.0.1:0"

[[listener]]
name = "mqtt"
kind = "tcp"
bind = "127.0.0.1:0"
identity = "anonymous"

[[listener]]
name = "shared"
kind = "tls"
bind = "127.0.0.1:0"
identity = "shared-certificate"
certificates = ["cameras"]
"#;

pub(super) struct Fleet {
    pub(super) node: ConfiguredNode,
    /// The local admin token.
    pub(super) admin: Token,
    /// The CSR of the one key that all test certificates use.
    pub(super) csr: String,
}

pub(super) struct Token {
    pub(super) name: String,
    pub(super) secret: String,
}

/// A client certificate in a file.
#[derive(Clone, Debug)]
pub(super) struct Credential {
    pub(super) id: String,
    pub(super) pem: String,
    file: PathBuf,
    key: PathBuf,
}

pub(super) fn policy(effect: &str, resource: &str) -> Value {
    json!({"Version": "2012-10-17", "Statement": [{"Effect": effect, "Action": "iot:*", "Resource": resource}]})
}

impl Fleet {
    pub(super) fn start() -> Self {
        Self::start_with("")
    }

    /// Starts a node with further sections in its configuration.
    pub(super) fn start_with(sections: &str) -> Self {
        let config = format!("{CONFIG}{sections}");
        let node = ConfiguredNode::start(&config, |folder| drop(TestCa::create(folder)));
        let secret = fs::read_to_string(node.folder().join("data/local-admin-token")).unwrap();
        let device = DeviceId::parse("any").unwrap();
        let key =
            DeviceKey::load_or_create(&node.folder().join("test.key"), &device, KeyKind::P256);
        let fleet = Self {
            admin: Token {
                name: "local".to_owned(),
                secret: secret.trim().to_owned(),
            },
            csr: key.unwrap().create_csr().unwrap(),
            node,
        };
        eventually("the first user exists", || {
            let admin = fleet.request_as(&fleet.admin, "GET", "users/admin", &Value::Null);
            (admin.status == 200).then_some(())
        });
        let own_thing = "thing/${iot:Connection.Thing.ThingName}";
        for (path, spec) in [
            ("policies/backend", policy("Allow", "*")),
            ("policies/own", policy("Allow", own_thing)),
            ("policies/nothing", policy("Deny", "*")),
            ("groups/gateways", json!({"policies": ["backend"]})),
            ("groups/hall", json!({"parent": "gateways"})),
            ("groups/banned", json!({"policies": ["nothing"]})),
        ] {
            fleet.define(path, &spec);
        }
        fleet.admin_request("PUT", "devices/hq-door", &json!({"site": "hq"}));
        fleet.add_plant_device("plant-door");
        fleet
    }

    pub(super) fn add_plant_device(&self, id: &str) {
        self.admin_request("PUT", &format!("devices/{id}"), &json!({"site": "plant"}));
        let shadow = format!("devices/{id}/shadows/$classic");
        self.admin_request("PATCH", &shadow, &json!({"desired": {"pin": SECRET}}));
    }

    /// Sends a request to the HTTP API. A relative path is below `/api/v1/`.
    pub(super) fn request_as(
        &self,
        token: &Token,
        method: &str,
        path: &str,
        body: &Value,
    ) -> HttpResponse {
        let prefix = if path.starts_with('/') {
            ""
        } else {
            "/api/v1/"
        };
        let bearer = format!("Bearer {}", token.secret);
        let headers = [
            ("authorization", bearer.as_str()),
            ("content-type", "application/json"),
        ];
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        self.node.http(
            method,
            &format!("{prefix}{path}"),
            &headers,
            body.as_bytes(),
        )
    }

    pub(super) fn get(&self, token: &Token, path: &str) -> HttpResponse {
        self.request_as(token, "GET", path, &Value::Null)
    }

    /// Sends a request as the administrator, and expects success.
    pub(super) fn admin_request(&self, method: &str, path: &str, body: &Value) -> Value {
        let response = self.request_as(&self.admin, method, path, body);
        assert!(
            response.status < 300,
            "{method} {path}: {}",
            response.text()
        );
        response.json()
    }

    pub(super) fn define(&self, path: &str, spec: &Value) -> Value {
        self.admin_request("PUT", path, &json!({"spec": spec}))
    }

    pub(super) fn token(&self, name: &str, role: &str, devices: Option<&str>) -> Token {
        let mut spec = json!({"user": "admin", "roles": [role], "aws": true});
        if let Some(devices) = devices {
            spec["devices"] = devices.into();
        }
        self.create_token(name, &spec)
    }

    pub(super) fn create_token(&self, name: &str, spec: &Value) -> Token {
        let created = self.define(&format!("tokens/{name}"), spec);
        Token {
            name: name.to_owned(),
            secret: created["token"].as_str().unwrap().to_owned(),
        }
    }

    /// A token with all verbs on these kinds.
    pub(super) fn token_for(&self, name: &str, kinds: &[&str]) -> Token {
        let role = json!({"rights": [{"kinds": kinds, "verbs": ["*"]}]});
        self.define(&format!("roles/{name}"), &role);
        self.token(name, name, None)
    }

    pub(super) fn hq_operator(&self) -> Token {
        self.token("hq", "operator", Some("site:hq"))
    }

    /// Sends a signed request to the AWS control plane.
    pub(super) fn aws(
        &self,
        token: &Token,
        request: (&str, &str),
        headers: &[(&str, &str)],
        body: &Value,
    ) -> HttpResponse {
        let body = body.to_string();
        let (date, authorization) = signature(&token.name, &token.secret, request, &body);
        let signed = [
            ("x-amz-date", date.as_str()),
            ("authorization", &authorization),
        ];
        let (tls, headers) = (tls(&self.ca(), None), [&signed, headers].concat());
        https(
            self.node.listener_address("aws"),
            &tls,
            request,
            &headers,
            &body,
        )
        .unwrap()
    }

    /// Requests a certificate for a device. The error is the HTTP status.
    pub(super) fn enroll(&self, token: &Token, device: &str) -> Result<Credential, u16> {
        let body = json!({"device_id": device, "csr": self.csr, "location": {"site_id": "hq"}});
        let response = self.request_as(token, "POST", "devices/register", &body);
        self.credential_in(&response.json()).ok_or(response.status)
    }

    /// Stores the certificate in a response, if it has one.
    pub(super) fn credential_in(&self, response: &Value) -> Option<Credential> {
        let pem = match response["certificate"]["device_cert"].as_str() {
            Some(encoded) => String::from_utf8(STANDARD.decode(encoded).unwrap()).unwrap(),
            None => response
                .get("certificatePem")
                .or_else(|| response.get("certificate"))?
                .as_str()?
                .to_owned(),
        };
        let id = sha256(&CertificateDer::from_pem_slice(pem.as_bytes()).unwrap());
        let file = self.node.folder().join(format!("{id}.pem"));
        fs::write(&file, &pem).unwrap();
        let mut key = self.node.folder().join("test.key");
        if let Some(generated) = response["private_key"].as_str() {
            key = file.with_extension("key");
            fs::write(&key, generated).unwrap();
        }
        Some(Credential { id, pem, file, key })
    }

    /// Whether a certificate can read a device's shadow over the AWS data plane.
    pub(super) fn can_read_shadow(&self, credential: &Credential, device: &str) -> bool {
        let tls = tls(&self.ca(), Some((&credential.file, &credential.key)));
        let request = ("GET", &*format!("/things/{device}/shadow"));
        let response = https(self.node.listener_address("aws"), &tls, request, &[], "");
        response.is_some_and(|response| response.status == 200)
    }

    /// Sends a GET request with a certificate to the HTTP API, and returns the status.
    pub(super) fn get_with_certificate(&self, credential: &Credential, path: &str) -> u16 {
        let tls = tls(&self.ca(), Some((&credential.file, &credential.key)));
        let request = ("GET", &*format!("/api/v1/{path}"));
        https(self.node.listener_address("api"), &tls, request, &[], "")
            .unwrap()
            .status
    }

    /// Whether the shared-certificate listener accepts a certificate for a device.
    pub(super) fn impersonates(&self, credential: &Credential, device: &str) -> bool {
        let mut session =
            Session::new(device).with_certificate(&self.ca(), &credential.file, &credential.key);
        session.try_open(self.node.listener_address("shared")) == Some(0)
    }

    pub(super) fn connect(&self, client: &str) -> Session {
        let mut session = Session::new(client);
        assert_eq!(
            session.try_open(self.node.listener_address("mqtt")),
            Some(0)
        );
        session
    }

    /// Connects a device once, so that it is in service.
    pub(super) fn put_in_service(&self, device: &str) {
        self.connect(device).disconnect();
        eventually("the connect is recorded", || {
            let device = self.get(&self.admin, &format!("devices/{device}")).json();
            (device["state"] == "offline").then_some(())
        });
    }

    fn ca(&self) -> PathBuf {
        self.node.folder().join("ca/ca.pem")
    }
}

/// The body of `RegisterThing`, from the properties of its three resources.
pub(super) fn registration(thing: &Value, certificate: &Value, policy: &Value) -> Value {
    let template = json!({"Resources": {
        "thing": {"Type": "AWS::IoT::Thing", "Properties": thing},
        "certificate": {"Type": "AWS::IoT::Certificate", "Properties": certificate},
        "policy": {"Type": "AWS::IoT::Policy", "Properties": policy},
    }});
    json!({"templateBody": template.to_string()})
}
