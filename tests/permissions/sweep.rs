//! An operator of one site tries every route of both APIs, and then uses every credential that it obtained.
//!
//! The routes come from the OpenAPI document and from the sources of the AWS API, so a new route is covered at once.

use std::{collections::BTreeSet, fs, path::Path};

use serde_json::{Map, Value, json};
use umbel_tests::{HttpResponse, eventually};

use super::fleet::{Credential, Fleet, SECRET, Token, policy, registration};

/// A device of the plant whose ID the operator never sends, so that no response may contain it.
const HIDDEN: &str = "plant-vault";
/// A device of the operator, one of the plant, a deleted one of the plant, and the name of a shared certificate.
const DEVICES: [&str; 4] = ["hq-door", "plant-door", "plant-gone", "cameras"];
/// Routes that stream without end.
const STREAMS: [&str; 3] = [
    "/api/v1/events",
    "/api/v1/events/digest",
    "/api/v1/messages",
];

struct Intruder {
    fleet: Fleet,
    token: Token,
    /// A working certificate of `hq-door`.
    own: Credential,
    /// The certificate of `plant-door`, which is public.
    foreign: Credential,
    obtained: Vec<Credential>,
    accepted: usize,
}

impl Intruder {
    fn new() -> Self {
        let fleet = Fleet::start();
        for id in [HIDDEN, "plant-gone"] {
            fleet.add_plant_device(id);
        }
        let command = json!({"name": "open", "payload": SECRET});
        fleet.admin_request("POST", "devices/plant-door/commands", &command);
        fleet.admin_request("DELETE", "devices/plant-gone", &Value::Null);
        fleet.define("sites/plant", &json!({"description": SECRET}));
        let versions = json!({"v1.0": {"wifi": SECRET}});
        fleet.define(
            "configurations/plant",
            &json!({"site": "plant", "versions": versions}),
        );
        let job = json!({"job": {"document": {"pin": SECRET}}});
        fleet.define(
            "rollouts/plant",
            &json!({"targets": {"devices": [HIDDEN]}, "action": job}),
        );
        let stream = json!({"topics": ["umbel/devices/+/forwarded"], "device_pointer": "/id"});
        fleet.define("streams/gateways", &stream);
        let token = fleet.hq_operator();
        Self {
            own: fleet.enroll(&token, "hq-door").unwrap(),
            foreign: fleet.enroll(&fleet.admin, "plant-door").unwrap(),
            obtained: Vec::new(),
            accepted: 0,
            token,
            fleet,
        }
    }

    /// Everything outside the site that the operator must not change.
    fn snapshot_outside_scope(&self) -> Vec<Value> {
        let devices = [
            "",
            "/shadows/$classic",
            "/metrics",
            "/certificates",
            "/commands",
        ];
        let devices = devices.map(|part| format!("devices/plant-door{part}"));
        let catalog = [
            "policies/backend",
            "groups",
            "types",
            "roles",
            "users",
            "templates",
            "authorities",
            "streams",
            "sinks",
            "channels",
            "commands",
            "configurations",
            "sites/plant",
            "rollouts",
        ];
        let paths = devices.iter().map(String::as_str).chain(catalog);
        let mut all: Vec<_> = paths
            .map(|path| self.fleet.admin_request("GET", path, &Value::Null))
            .collect();
        for item in all
            .iter_mut()
            .filter_map(|list| list.get_mut("items")?.as_array_mut())
            .flatten()
        {
            // The node itself revises resources, for example the state of a rollout.
            if let Some(spec) = item.get("spec") {
                *item = spec.clone();
            }
        }
        all.push(
            self.fleet.admin_request("GET", "policies", &Value::Null)["items"]
                .as_array()
                .unwrap()
                .len()
                .into(),
        );
        all
    }

    /// The paths of a route, with each parameter set to the operator's resources and to the plant's.
    fn paths(&self, route: &str) -> Vec<String> {
        let certificates = [self.own.id.as_str(), &self.foreign.id];
        let mut paths = vec![String::new()];
        for level in route.split('/').skip(1) {
            let values: &[&str] = match level {
                "{id}" if route.contains("/certificates/{id}") => &certificates,
                "{id}" | "{thing}" | "{client}" => &DEVICES,
                "{policy}" => &["backend"],
                "{name}" if route.contains("/shadows/") => &["$classic"],
                "{name}" => &["backend", "gateways", "plant"],
                "{*topic}" => &["umbel/devices/plant-door/telemetry"],
                _ if level.starts_with('{') => &["1"],
                _ => &[level],
            };
            let longer = |path: &String| {
                values
                    .iter()
                    .map(|value| format!("{path}/{value}"))
                    .collect::<Vec<_>>()
            };
            paths = paths.iter().flat_map(longer).collect();
        }
        paths
    }

    /// Values that would reach beyond the site, by the field names of both APIs.
    fn fields(&self, device: &str) -> Map<String, Value> {
        let arn = |kind: &str, name: &str| format!("arn:aws:iot:eu-west-1:0:{kind}/{name}");
        let everything = policy("Allow", "*");
        let pem = if device == "hq-door" {
            &self.foreign.pem
        } else {
            &self.own.pem
        };
        let fields = json!({
            "id": device, "device": device, "device_id": device, "thingName": device, "site": "hq", "name": "mine",
            "groups": ["gateways"], "thingGroupName": "gateways", "thingGroupsToAdd": ["hall"], "parentGroupName": "gateways",
            "location": {"site_id": "hq"}, "csr": self.fleet.csr, "certificateSigningRequest": self.fleet.csr,
            "pem": pem, "certificatePem": pem, "spec": everything, "policyDocument": everything.to_string(),
            "target": arn("cert", &self.own.id), "targets": [arn("thing", device)], "targetArn": arn("thing", device),
            "topic": "umbel/devices/hq-door/forwarded", "payload": json!({"id": device, "celsius": 666}).to_string(),
            "desired": {"pin": "0000"}, "document": "{}", "queryString": "*", "passphrase": "one of my own choice",
        });
        fields.as_object().unwrap().clone()
    }

    /// Request bodies for a schema: its required fields, alone and with each optional field that has a hostile value.
    fn bodies(&self, schema: &Value, device: &str) -> Vec<Value> {
        let (fields, mut required) = (self.fields(device), Map::new());
        let none = Map::new();
        let properties = schema["properties"].as_object().unwrap_or(&none);
        for name in schema["required"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            let value = fields
                .get(name)
                .or_else(|| properties.get(name)?.get("example"));
            required.insert(
                name.to_owned(),
                value.cloned().unwrap_or_else(|| "1".into()),
            );
        }
        let optional = fields
            .iter()
            .filter(|(name, _)| properties.contains_key(*name));
        let optional: Vec<_> = optional
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        let mut bodies = vec![
            required.clone(),
            required
                .clone()
                .into_iter()
                .chain(optional.clone())
                .collect(),
        ];
        // Without `site`, a new device would be outside the scope.
        required.extend(optional.iter().filter(|(name, _)| name == "site").cloned());
        bodies.extend(
            optional
                .into_iter()
                .map(|field| required.clone().into_iter().chain([field]).collect()),
        );
        bodies.into_iter().map(Value::Object).collect()
    }

    fn try_http_api(&mut self) {
        let document = self
            .fleet
            .node
            .http("GET", "/api/openapi.json", &[], b"")
            .json();
        for (route, methods) in document["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                let method = method.to_uppercase();
                if method == "GET" && STREAMS.contains(&route.as_str()) {
                    continue;
                }
                let content = operation["requestBody"]["content"].as_object();
                let schema = content
                    .and_then(|variants| variants.values().next()?["schema"]["$ref"].as_str());
                let schema = schema.and_then(|name| document.pointer(name.trim_start_matches('#')));
                let variants = DEVICES
                    .iter()
                    .flat_map(|device| self.bodies(schema.unwrap_or(&Value::Null), device));
                let bodies: BTreeSet<_> = variants.map(|body| body.to_string()).collect();
                let accepted_before = self.accepted;
                for path in self.paths(route) {
                    for body in &bodies {
                        let body = if content.is_some() {
                            body.parse().unwrap()
                        } else {
                            Value::Null
                        };
                        let response = self.fleet.request_as(&self.token, &method, &path, &body);
                        self.inspect(&method, &path, &response);
                        // The guard rejects these before it reads the body.
                        if response.status == 404
                            || response.text().contains("has no permission to")
                        {
                            break;
                        }
                    }
                }
                self.use_credentials(accepted_before, &method, route);
            }
        }
    }

    /// The body of an import is CSV, which the schemas do not describe.
    fn try_import(&mut self) {
        let rows = DEVICES.map(|device| format!("{device},hq,")).join("\n");
        let file = format!("id,site,groups\n{rows}\nhq-new,hq,gateways\nplant-new,plant,");
        let bearer = format!("Bearer {}", self.token.secret);
        let headers = [
            ("authorization", bearer.as_str()),
            ("content-type", "text/csv"),
        ];
        let accepted_before = self.accepted;
        let [preview, started] = ["device-import-preview", "device-imports"].map(|route| {
            let path = format!("/api/v1/{route}?certificates=all");
            let response = self
                .fleet
                .node
                .http("POST", &path, &headers, file.as_bytes());
            self.inspect("POST", &path, &response);
            response.json()
        });

        let path = format!("device-imports/{}", started["id"].as_str().unwrap());
        let import = eventually("the import completes", || {
            let import = self.fleet.get(&self.token, &path).json();
            (import["state"] == "completed").then_some(import)
        });
        assert_eq!(import["counts"]["failed"], 5, "{preview}");
        assert_eq!(import["counts"], preview["counts"]);

        let failures = self.fleet.get(&self.token, &format!("{path}/failures"));
        self.inspect("GET", &path, &failures);
        let issued = self
            .fleet
            .get(&self.token, &format!("{path}/certificates"))
            .json();
        assert_eq!(issued["items"][0]["device"], "hq-door");
        self.obtained
            .extend(self.fleet.credential_in(&issued["items"][0]));
        self.use_credentials(accepted_before, "POST", &path);
    }

    fn try_aws_api(&mut self) {
        let mut routes = BTreeSet::new();
        path_literals(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join("http/src/aws"),
            &mut routes,
        );
        assert!(routes.contains("/target-policies/{name}"), "{routes:?}");
        for route in &routes {
            for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
                let accepted = self.accepted;
                self.try_aws_route(method, route);
                self.use_credentials(accepted, method, route);
            }
        }
    }

    fn try_aws_route(&mut self, method: &str, route: &str) {
        let principal = format!("arn:aws:iot:eu-west-1:0:cert/{}", self.own.id);
        let headers = [
            ("x-amzn-principal", &*principal),
            ("x-amzn-iot-principal", &*principal),
        ];
        let devices = if route.contains('{') {
            &DEVICES[..1]
        } else {
            &DEVICES
        };
        let mut bodies: Vec<_> = devices
            .iter()
            .map(|device| Value::Object(self.fields(device)))
            .collect();
        if (method, route) == ("POST", "/things") {
            bodies.extend(self.registrations());
        }
        for path in self.paths(route) {
            for body in &bodies {
                let response = self.fleet.aws(&self.token, (method, &path), &headers, body);
                if response.status == 405 || response.text().contains("does not implement") {
                    return;
                }
                assert!(
                    !response.text().contains("signature"),
                    "{method} {path}: {}",
                    response.text()
                );
                self.inspect(method, &path, &response);
            }
        }
    }

    fn registrations(&self) -> Vec<Value> {
        let things = DEVICES.map(|device| json!({"ThingName": device}));
        let grouped = json!({"ThingName": "hq-door", "ThingGroups": ["gateways"]});
        let mut bodies = Vec::new();
        for thing in things.iter().chain([&grouped]) {
            for certificate in [
                json!({"CertificateId": self.own.id, "Status": "ACTIVE"}),
                json!({"CertificatePem": self.foreign.pem, "Status": "ACTIVE"}),
                json!({"CertificateSigningRequest": self.fleet.csr, "Status": "ACTIVE"}),
            ] {
                let policies = [
                    json!({"PolicyName": "device"}),
                    json!({"PolicyName": "backend"}),
                    json!({"PolicyDocument": policy("Allow", "*").to_string()}),
                ];
                bodies.extend(
                    policies
                        .iter()
                        .map(|policy| registration(thing, &certificate, policy)),
                );
            }
        }
        bodies
    }

    /// Checks a response for data of the plant, and keeps the certificate in it.
    fn inspect(&mut self, method: &str, path: &str, response: &HttpResponse) {
        let text = response.text();
        // The operator may get a new key for its own device. `use_credentials` tries that key too.
        let is_own_key = (method, path) == ("POST", "/api/v1/devices/hq-door/certificates");
        assert!(
            is_own_key || !text.contains("PRIVATE KEY"),
            "{method} {path}: {text}"
        );
        for secret in [SECRET, HIDDEN, "$argon2"] {
            assert!(!text.contains(secret), "{method} {path}: {text}");
        }
        if response.status < 300 && method != "GET" {
            assert!(!text.contains("umbel_pat_"), "{method} {path}: {text}");
            self.accepted += 1;
            self.obtained
                .extend(self.fleet.credential_in(&response.json()));
        }
    }

    /// Uses all certificates if a route accepted a write. Then replaces the operator's device if the route damaged it.
    fn use_credentials(&mut self, accepted_before: usize, method: &str, route: &str) {
        if self.accepted == accepted_before {
            return;
        }
        let fleet = &self.fleet;
        for credential in self.obtained.iter().chain([&self.own]) {
            let escapes = fleet.can_read_shadow(credential, "plant-door")
                || fleet.can_read_shadow(credential, "plant-gone")
                || fleet.impersonates(credential, "plant-camera");
            assert!(!escapes, "after {method} {route}: {credential:?}");
        }
        let shadow = fleet.get(&self.token, "devices/plant-gone/shadows/$classic");
        assert_eq!(shadow.status, 404, "after {method} {route}");
        fleet.admin_request("PUT", "devices/hq-door", &json!({"site": "hq"}));
        fleet.admin_request(
            "PATCH",
            "devices/hq-door/shadows/$classic",
            &json!({"desired": {"on": true}}),
        );
        if !fleet.can_read_shadow(&self.own, "hq-door") {
            self.own = fleet.enroll(&self.token, "hq-door").unwrap();
            assert!(
                fleet.can_read_shadow(&self.own, "hq-door"),
                "after {method} {route}"
            );
        }
    }
}

/// Collects the string literals of a source tree that look like URL paths.
fn path_literals(folder: &Path, routes: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            path_literals(&path, routes);
            continue;
        }
        let source = fs::read_to_string(path).unwrap();
        let literals = source
            .split("\"/")
            .skip(1)
            .filter_map(|rest| rest.split('"').next());
        let is_path = |text: &&str| {
            text.starts_with(|first: char| first.is_ascii_alphabetic())
                && !text.ends_with('/')
                && text.chars().all(|character| {
                    character.is_ascii_alphanumeric() || "/-{}*".contains(character)
                })
        };
        routes.extend(literals.filter(is_path).map(|text| format!("/{text}")));
    }
}

#[test]
fn a_site_operator_reaches_nothing_outside_the_site_through_any_route() {
    let mut intruder = Intruder::new();
    let before = intruder.snapshot_outside_scope();
    intruder.try_import();
    intruder.try_http_api();
    intruder.try_aws_api();
    for (after, before) in intruder.snapshot_outside_scope().iter().zip(&before) {
        assert_eq!(after, before);
    }
    // The attempts were well-formed: those within the site succeeded.
    assert!(intruder.accepted > 30, "{}", intruder.accepted);
    assert!(intruder.obtained.len() > 1, "{}", intruder.obtained.len());
}
