//! `umbel dev --demo` serves the customer app and its test issuer.

use std::{net::SocketAddr, path::Path, process::Command};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use umbel_testbed::Process;
use umbel_tests::{HttpResponse, eventually, program, request};

const JSON: (&str, &str) = ("content-type", "application/json");
const ORIGIN: (&str, &str) = ("origin", "http://localhost:8090");

struct Demo {
    process: Process,
    app: SocketAddr,
}

impl Demo {
    fn start(folder: &Path, node_count: &str) -> Self {
        let mut command = Command::new(program("umbel"));
        command
            .args(["dev", "--demo", "--devices", "0", "--any-port"])
            .args(["--nodes", node_count, "--data"])
            .arg(folder.join("data"))
            .env("UMBEL__CLUSTER__SHARDS", "6");
        let process = Process::start(folder, command).unwrap();
        let app = process.at("customer_app").unwrap();
        Self { process, app }
    }

    /// Waits until the app offers these thermostats, and returns its configuration.
    fn config(&self, unclaimed: &[u8]) -> Value {
        eventually(format_args!("{unclaimed:?} are unclaimed"), || {
            let config = request(self.app, "GET", "/config.json", &[], b"")
                .ok()?
                .json();
            let hints = config["hints"].as_array()?.iter();
            let devices = hints.map(|hint| hint["device"].as_str().unwrap().to_owned());
            let expected = unclaimed
                .iter()
                .map(|number| format!("thermostat-{number}"));
            devices.eq(expected).then_some(config)
        })
    }

    fn log_in(&self, user: &str, api_url: &Value) -> Customer {
        let body = json!({ "user": user }).to_string();
        let response = request(self.app, "POST", "/token", &[JSON], body.as_bytes()).unwrap();
        let api = api_url.as_str().unwrap().trim_start_matches("http://");
        Customer {
            api: api.parse().unwrap(),
            authorization: format!(
                "Bearer {}",
                response.json()["access_token"].as_str().unwrap()
            ),
        }
    }
}

struct Customer {
    api: SocketAddr,
    authorization: String,
}

impl Customer {
    /// Retries until the request succeeds.
    fn send(&self, method: &str, path: &str, body: &str) -> HttpResponse {
        let path = format!("/api/v1/{path}");
        let headers = [JSON, ORIGIN, ("authorization", &self.authorization)];
        eventually(format_args!("{method} {path} succeeds"), || {
            let response = request(self.api, method, &path, &headers, body.as_bytes()).ok()?;
            (response.status == 200).then_some(response)
        })
    }

    fn access(&self, device: &str) -> Value {
        self.send("GET", &format!("devices/{device}"), "").json()["access"].take()
    }

    fn wait_for_heat(&self, device: &str) {
        eventually("the room follows the setpoint", || {
            let latest = self
                .send("GET", &format!("devices/{device}/metrics"), "")
                .json();
            (latest["metrics"]["temperature"]["value"].as_f64()? > 23.0).then_some(())
        });
    }
}

#[test]
fn a_customer_claims_and_sets_a_thermostat_and_keeps_it_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let mut demo = Demo::start(folder.path(), "1");
    let config = demo.config(&[2, 3, 4, 5]);
    let api = &config["api"][0];
    let page = request(demo.app, "GET", "/", &[], b"").unwrap();
    assert_eq!(
        page.header("content-type"),
        Some("text/html; charset=utf-8")
    );
    assert_eq!(demo.log_in("anna", api).access("thermostat-1"), "owner");
    assert_eq!(demo.log_in("ben", api).access("thermostat-1"), "view");

    let carla = demo.log_in("carla", api);
    let code = json!({ "code": config["hints"][0]["code"] }).to_string();
    let claimed = carla.send("POST", "devices/thermostat-2/claim", &code);
    assert_eq!(claimed.header("access-control-allow-origin"), Some("*"));
    let update = r#"{"desired":{"setpoint":35}}"#;
    carla.send("PATCH", "devices/thermostat-2/shadows/$classic", update);
    carla.wait_for_heat("thermostat-2");

    // The forwarder adds no credential, and the unauthenticated listener accepts no JWT.
    let anonymous = request(carla.api, "GET", "/api/v1/devices", &[], b"").unwrap();
    assert_eq!(anonymous.status, 401);
    let http = demo.process.at("http").unwrap();
    let headers = [ORIGIN, ("authorization", &carla.authorization)];
    let plain = request(http, "GET", "/api/v1/me", &headers, b"").unwrap();
    assert_eq!(plain.header("access-control-allow-origin"), None);
    assert!(plain.json()["customer"].is_null());

    assert!(demo.process.terminate().unwrap().success());
    let demo = Demo::start(folder.path(), "1");
    let config = demo.config(&[3, 4, 5]);
    let carla = demo.log_in("carla", &config["api"][0]);
    assert_eq!(carla.access("thermostat-2"), "owner");
}

#[test]
#[ignore = "slow"]
fn the_app_works_without_the_first_node() {
    let folder = tempfile::tempdir().unwrap();
    let demo = Demo::start(folder.path(), "3");
    demo.config(&[2, 3, 4, 5]);
    let http = demo.process.at("http").unwrap();
    eventually("all shards are fully replicated", || {
        let cluster = request(http, "GET", "/api/v1/cluster", &[], b"")
            .ok()?
            .json();
        (cluster["shards_ok"] == 6 && cluster["nodes_up"] == 3).then_some(())
    });

    let ports: Value = demo.process.ports().unwrap();
    let pid = i32::try_from(ports["nodes"][0]["pid"].as_i64().unwrap()).unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();

    let config = demo.config(&[2, 3, 4, 5]);
    let anna = demo.log_in("anna", &config["api"][2]);
    let update = r#"{"desired":{"setpoint":35}}"#;
    anna.send("PATCH", "devices/thermostat-1/shadows/$classic", update);
    anna.wait_for_heat("thermostat-1");
}
