//! A node with a listener for each credential and transport, and the API calls that grant and withdraw access.

use std::{
    collections::BTreeMap,
    fs,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use rustls::ClientConfig;
use serde_json::{Value, json};
use umbel_core::ids::DeviceId;
use umbel_pki::{Signer, certificate_id, sigv4::AccessKey};
use umbel_tests::{ConfiguredNode, HttpResponse, Receiver, TestCa, eventually};

use super::{C, Credential, ListenerKind, Method, T, Transport, W, Withdrawal, wire::Client};
use crate::permissions::client::{https, now, tls};

pub(super) const DAY: Duration = Duration::from_hours(24);
const PASSWORD: &str = "a long enough phrase 42";
const CONFIG: &str = r#"
[cluster]
shards = 2
[devices]
admission = "listed"
[tls]
ca = "@/ca/ca.pem"
certificate = "@/ca/server.pem"
key = "@/ca/server.key"
[api]
bind = "127.0.0.1:0"
requests_per_minute = 1000000
[aws]
bind = "127.0.0.1:0"
"#;
/// Valid in the dialects `http` and `aws`.
const ACCEPTED: &str = r#"{"result":"allow","isAuthenticated":true,"principalId":"p",
"policyDocuments":[{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"iot:*","Resource":"*"}}]}"#;

static JWT_KEY: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap());
static KEY_SET: LazyLock<String> = LazyLock::new(|| {
    let x = URL_SAFE_NO_PAD.encode(JWT_KEY.public_key());
    json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": x}]}).to_string()
});

pub(super) struct Platform {
    node: ConfiguredNode,
    provider: Receiver,
    device_ca: Signer,
    bootstrap_ca: Signer,
    foreign_ca: Signer,
    admin_secret: String,
    enrolled: AtomicU32,
}

pub(super) fn policy(effect: &str, resources: &[&str]) -> Value {
    json!({"Version": "2012-10-17", "Statement": [{"Effect": effect, "Action": "iot:*", "Resource": resources}]})
}

/// Returns the name and the configuration of a listener.
fn listener(credential: Credential, transport: Transport) -> (String, String) {
    let Some(kind) = transport.listener_kind() else {
        let name = if transport == T::NativeApi {
            "api"
        } else {
            "aws"
        };
        return (name.to_owned(), String::new());
    };
    let method = if kind == ListenerKind::Alpn {
        Method::RegisteredCertificate
    } else {
        credential.method()
    };
    let authorizer = credential
        .dialect()
        .map(|dialect| format!("{dialect:?}").to_lowercase());
    let extra_keys = match &authorizer {
        Some(name) => format!("authorizer = '{name}'"),
        None if method == Method::SharedCertificate => "certificates = ['fleet']".to_owned(),
        None => String::new(),
    };
    let name = format!("{kind:?}-{method:?}{}", authorizer.unwrap_or_default()).to_lowercase();
    let config = format!(
        "[[listener]]\nname = '{name}'\nkind = {}\nidentity = {}\nbind = '127.0.0.1:0'\n{extra_keys}\n",
        json!(kind),
        json!(method)
    );
    (name, config)
}

fn jwt(subject: &str) -> String {
    let claims = json!({"iss": "https://issuer.test", "aud": "mqtt", "sub": subject, "exp": (now() + DAY).seconds()});
    let signed = [json!({"alg": "EdDSA"}), claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let tag = URL_SAFE_NO_PAD.encode(JWT_KEY.sign(signed.as_bytes()));
    format!("{signed}.{tag}")
}

/// Repeats a request while the node is busy.
fn succeed(description: &str, request: impl Fn() -> HttpResponse) -> Value {
    let response = eventually(description, || {
        Some(request()).filter(|response| ![429, 503].contains(&response.status))
    });
    let is_deleted = description.starts_with("DELETE authorities") && response.status == 404;
    assert!(
        response.status < 300 || is_deleted,
        "{description}: {}",
        response.text()
    );
    response.json()
}

impl Platform {
    pub(super) fn start() -> Self {
        Self::start_with_admission("listed")
    }

    pub(super) fn start_with_admission(admission: &str) -> Self {
        let mut listeners = BTreeMap::new();
        for &credential in C::ALL {
            let transports = T::ALL
                .iter()
                .filter(|transport| credential.works_over(**transport));
            listeners.extend(transports.map(|transport| listener(credential, *transport)));
        }
        let config =
            CONFIG.replace("listed", admission) + &listeners.into_values().collect::<String>();
        let ca = |name| Signer::create(name, now()).unwrap();
        let mut this = Self {
            node: ConfiguredNode::start(&config, |folder| drop(TestCa::create(folder))),
            provider: Receiver::start(|path, _| {
                Some((
                    200,
                    if path == "/jwt" {
                        KEY_SET.as_str()
                    } else {
                        ACCEPTED
                    },
                ))
            }),
            device_ca: ca("devices"),
            bootstrap_ca: ca("factory"),
            foreign_ca: ca("foreign"),
            admin_secret: String::new(),
            enrolled: AtomicU32::new(0),
        };
        this.put("users/root", &json!({"roles": ["admin"]}));
        this.admin_secret = this.token("root");
        this.put("policies/nothing", &policy("Deny", &["*"]));
        this.put("policies/any", &policy("Allow", &["*"]));
        this.put("roles/mqtt", &json!({"policy": "any"}));
        for (name, device, certificate) in [
            ("cameras", json!({}), json!({"shared": ["cameras"]})),
            (
                "controllers",
                json!({"case": "lower", "hex_digits": 12}),
                json!({"other_clients": true}),
            ),
        ] {
            let topics = json!({"publish": [format!("{name}/{{device}}")]});
            this.put(
                &format!("profiles/{name}"),
                &json!({"device": device, "certificate": certificate, "policy": topics}),
            );
        }
        this
    }

    pub(super) fn api(&self, method: &str, path: &str, body: &Value) -> Value {
        let key = fs::read_to_string(self.node.folder().join("data/local-admin-token")).unwrap();
        let bearer = format!("Bearer {}", key.trim());
        let headers = [
            ("authorization", bearer.as_str()),
            ("content-type", "application/json"),
        ];
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        succeed(&format!("{method} {path}"), || {
            self.node.http(
                method,
                &format!("/api/v1/{path}"),
                &headers,
                body.as_bytes(),
            )
        })
    }

    pub(super) fn api_url(&self) -> String {
        let port = self.node.listener_address("api").port();
        format!("https://localhost:{port}")
    }

    pub(super) fn put(&self, path: &str, spec: &Value) -> Value {
        self.api("PUT", path, &json!({"spec": spec}))
    }

    pub(super) fn patch(&self, path: &str, spec: &Value) -> Value {
        self.api("PATCH", path, &json!({"spec": spec}))
    }

    pub(super) fn aws(&self, method: &str, path: &str, client: &Client, body: &Value) -> Value {
        let body = body.to_string();
        let key = AccessKey {
            id: "root".to_owned(),
            secret: self.admin_secret.clone(),
            session_token: None,
        };
        let request = hyper::Request::builder()
            .method(method)
            .uri(format!("https://localhost{path}"))
            .header("x-amzn-principal", arn(client));
        let (mut request, ()) = request.body(()).unwrap().into_parts();
        key.sign(&mut request, body.as_bytes(), "eu-west-1", "iot", now())
            .unwrap();
        request.headers.remove("host");
        let headers: Vec<_> = request
            .headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.to_str().unwrap()))
            .collect();
        succeed(path, || {
            https(
                self.node.listener_address("aws"),
                &self.tls(),
                (method, path),
                &headers,
                &body,
            )
            .unwrap()
        })
    }

    fn tls(&self) -> Arc<ClientConfig> {
        tls(&self.node.folder().join("ca/ca.pem"), None)
    }

    fn token(&self, user: &str) -> String {
        let created = self.put(
            &format!("tokens/{user}"),
            &json!({"user": user, "aws": true}),
        );
        created["token"].as_str().unwrap().to_owned()
    }

    /// Restores the resources that all clients share.
    pub(super) fn reset(&self, has_group_policy: bool) {
        let own_policy = policy(
            "Allow",
            &[
                "client/${iot:Connection.Thing.ThingName}*",
                "topic/${iot:Connection.Thing.ThingName}",
                "thing/${iot:Connection.Thing.ThingName}",
            ],
        );
        self.put("policies/own", &own_policy);
        self.put("policies/device", &own_policy);
        self.put("policies/any", &policy("Allow", &["*"]));
        self.put("groups/hall", &json!({}));
        self.put(
            "groups/quarantine",
            &if has_group_policy {
                json!({"policies": ["nothing"]})
            } else {
                json!({})
            },
        );
        self.put(
            "authorities/devices",
            &json!({"certificate": self.device_ca.certificate().pem, "key": self.device_ca.key()}),
        );
        self.put("authorities/factory", &json!({"certificate": self.bootstrap_ca.certificate().pem, "key": self.bootstrap_ca.key(), "bootstrap": true}));
        for (name, mut spec) in [
            ("http", json!({"policy": "any"})),
            ("aws", json!({})),
            (
                "jwt",
                json!({"issuer": "https://issuer.test", "audience": "mqtt", "clients": "devices"}),
            ),
        ] {
            spec["type"] = name.into();
            spec["url"] = self.provider.url(&format!("/{name}")).into();
            self.put(&format!("authorizers/{name}"), &spec);
        }
    }

    /// Creates a client with a credential and a device of its own.
    pub(super) fn enroll(&self, credential: Credential, transport: Transport) -> Client {
        let number = self.enrolled.fetch_add(1, Ordering::Relaxed);
        let name = if credential == C::ProfileApp {
            format!("{number:012}")
        } else {
            format!("d{number:04}")
        };
        let is_app = matches!(credential, C::ProfileApp | C::ImportedApp | C::IssuedApp);
        let mut client = Client {
            credential,
            transport,
            server: self
                .node
                .listener_address(&listener(credential, transport).0),
            tls: self.tls(),
            id: if is_app {
                format!("{name}-jobs")
            } else {
                name.clone()
            },
            name: name.clone(),
            certificate: String::new(),
            secret: PASSWORD.to_owned(),
            headers: "",
        };
        if credential.has_device(T::Tls) {
            let attributes = if credential == C::ProfileCertificate {
                json!({"profile": "cameras"})
            } else {
                json!({})
            };
            self.api(
                "PUT",
                &format!("devices/{name}"),
                &json!({"groups": ["hall"], "attributes": attributes}),
            );
        }

        if credential.is_certificate() {
            let pem = self.issue(&mut client);
            self.register(&client, &pem);
        } else if credential == C::Password {
            self.put(
                &format!("users/{name}"),
                &json!({"roles": ["mqtt"], "password": PASSWORD}),
            );
        } else if credential == C::Token {
            self.put(
                &format!("users/{name}"),
                &json!({"roles": ["mqtt", "operator"]}),
            );
            client.secret = self.token(&name);
        } else if credential == C::JwtDevice {
            client.secret = jwt(&name);
        }
        client
    }

    pub(super) fn issue(&self, client: &mut Client) -> String {
        let issue_named = |name| {
            self.device_ca
                .issue_device(&DeviceId::parse(name).unwrap(), DAY, now())
        };
        let issued = match client.credential {
            C::Bootstrap => self.bootstrap_ca.issue_unnamed(DAY, now()),
            C::OwnCertificate | C::ProfileApp => issue_named(client.name.as_str()),
            C::FleetCertificate => issue_named("fleet"),
            C::ProfileCertificate => issue_named("cameras"),
            C::AttachedCertificate | C::IssuedApp => self.device_ca.issue_unnamed(DAY, now()),
            C::Imported | C::ImportedApp | C::SecondThing | C::Unattached => {
                self.foreign_ca.issue_unnamed(DAY, now())
            },
            C::Anonymous
            | C::ClientId
            | C::Password
            | C::HttpApp
            | C::JwtDevice
            | C::AwsApp
            | C::Token => unreachable!("{client} has no certificate"),
        };
        let (certificate, key) = issued.unwrap();
        client.certificate = certificate_id(&certificate.der).to_string();
        self.install(client, &certificate.pem, &key);
        certificate.pem
    }

    pub(super) fn install(&self, client: &mut Client, pem: &str, key: &str) {
        let file = self.node.folder().join("client.pem");
        fs::write(&file, format!("{pem}{key}")).unwrap();
        client.tls = tls(&self.node.folder().join("ca/ca.pem"), Some((&file, &file)));
        if client.transport.listener_kind() == Some(ListenerKind::Alpn) {
            let protocol = if client.transport.is_https() {
                "x-amzn-http-ca"
            } else {
                "x-amzn-mqtt-ca"
            };
            Arc::make_mut(&mut client.tls).alpn_protocols = vec![protocol.into()];
        }
    }

    pub(super) fn register(&self, client: &Client, pem: &str) {
        let Client {
            credential,
            name,
            certificate,
            ..
        } = client;
        if credential.is_imported() {
            let mut item = json!({"pem": pem, "status": "ACTIVE", "thing": name, "policies": [policy_of(client)]});
            if *credential == C::Unattached {
                item["thing"] = Value::Null;
            } else if *credential == C::SecondThing {
                self.api("PUT", &format!("devices/{name}-first"), &json!({}));
                item["thing"] = format!("{name}-first").into();
                item["other_things"] = json!([name]);
            }
            let result = self.api(
                "POST",
                "imports/aws",
                &json!({"items": [{"certificate": item}]}),
            );
            assert_eq!(result["errors"], json!([null]));
            return;
        }

        if *credential == C::IssuedApp {
            self.aws(
                "POST",
                "/certificate/register",
                client,
                &json!({"certificatePem": pem, "status": "ACTIVE"}),
            );
            self.aws(
                "PUT",
                &format!("/things/{name}/principals"),
                client,
                &json!({}),
            );
        } else {
            let device = (*credential == C::AttachedCertificate).then_some(name);
            self.api(
                "POST",
                "certificates",
                &json!({"pem": pem, "device": device}),
            );
        }
        self.api(
            "PUT",
            &format!("certificates/{certificate}/policies/own"),
            &Value::Null,
        );
    }

    pub(super) fn withdraw(&self, withdrawal: Withdrawal, client: &Client) -> Value {
        let Client {
            credential,
            name,
            certificate,
            ..
        } = client;
        let [device, user, token] =
            ["devices", "users", "tokens"].map(|kind| format!("{kind}/{name}"));
        let call = |method, path: &str| {
            self.api(
                method,
                path,
                &if method == "POST" {
                    json!({})
                } else {
                    Value::Null
                },
            )
        };
        match withdrawal {
            W::RevokeCertificate => call("POST", &format!("certificates/{certificate}/revoke")),
            W::DeactivateCertificate => {
                call("POST", &format!("certificates/{certificate}/deactivate"))
            },
            W::RemoveCa if *credential == C::Bootstrap => {
                call("DELETE", "authorities/factory?force=true")
            },
            W::RemoveCa => call("DELETE", "authorities/devices?force=true"),
            W::DetachThing => self.aws(
                "DELETE",
                &format!("/things/{name}/principals"),
                client,
                &json!({}),
            ),
            W::DetachPolicy => self.aws(
                "POST",
                &format!("/target-policies/{}", policy_of(client)),
                client,
                &json!({"target": arn(client)}),
            ),
            W::DenyInPolicy => self.put(
                &format!("policies/{}", policy_of(client)),
                &policy("Deny", &["*"]),
            ),
            W::DeleteDevice => call("DELETE", &device),
            W::BlockDevice => self.api(
                "POST",
                &format!("{device}/certificates/revoke"),
                &json!({"block": true}),
            ),
            W::JoinDeniedGroup => self.api("PATCH", &device, &json!({"groups": ["quarantine"]})),
            W::DenyGroup => self.put("groups/hall", &json!({"policies": ["nothing"]})),
            W::DisableUser => self.patch(&user, &json!({"disabled": true})),
            W::RemoveRole => self.patch(&user, &json!({"roles": ["viewer"]})),
            W::ReplaceSecret if *credential == C::Token => {
                self.patch(&token, &json!({"secret": null}))
            },
            W::ReplaceSecret => self.patch(&user, &json!({"password": "another long phrase 43"})),
            W::ShortenExpiry => self.patch(
                &token,
                &json!({"expires_at": (now() + Duration::from_secs(2)).rfc3339()}),
            ),
            W::DeleteToken => call("DELETE", &token),
            W::DisableAuthorizer => {
                let path = format!("authorizers/{:?}", credential.dialect().unwrap());
                self.patch(&path.to_lowercase(), &json!({"disabled": true}))
            },
        }
    }
}

fn arn(client: &Client) -> String {
    format!(
        "arn:aws:iot:eu-west-1:000000000000:cert/{}",
        client.certificate
    )
}

fn policy_of(client: &Client) -> &'static str {
    let credential = client.credential;
    if credential == C::Unattached || !credential.has_device(T::Tls) {
        "any"
    } else if credential.is_certificate() {
        "own"
    } else {
        "device"
    }
}
