//! F2 controllers: certificates, metadata, and the pipeline from a frame to Kafka and Postgres.

mod certificates;
mod metadata;
mod pipeline;

use std::{net::SocketAddr, path::PathBuf, process::Command};

use serde_json::{Value, json};
use tempfile::TempDir;
use umbel_testbed::Process;
use umbel_tests::{HttpResponse, Outcome, program, request, umbel};

const MAC: &str = "02005e1000a1";
const COLONS: &str = "02:00:5e:10:00:a1";
const SENSOR: &str = "tele/f2-02005e1000a1/sensor-mode/J1/sensor-1";
/// 24.5 °C, 45.1 %, 680 ppm.
const WARM: &str = "01 03 06 09 92 11 9E 02 A8 FC 3D";
/// -5.25 °C, 81.25 %, 412 ppm.
const COLD: &str = "01 03 06 FD F3 1F BD 01 9C A6 84";
const JSON: (&str, &str) = ("content-type", "application/json");

/// `umbel dev --profile f2`
struct Dev {
    process: Process,
    folder: TempDir,
}

impl Dev {
    fn start(settings: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(program("umbel"));
        command.args(["dev", "--any-port", "--profile", "f2", "--data"]);
        command
            .arg(folder.path().join("data"))
            .envs(settings.iter().copied());
        let process = Process::start(folder.path(), command).unwrap();
        Self { process, folder }
    }

    fn at(&self, listener: &str) -> SocketAddr {
        self.process.at(listener).unwrap()
    }

    fn api(&self) -> Api {
        Api(self.at("http"))
    }

    fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.folder.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path
    }
}

/// Paths are below `/api/v1/`.
#[derive(Clone, Copy)]
struct Api(SocketAddr);

impl Api {
    fn raw_request(
        self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) -> HttpResponse {
        request(
            self.0,
            method,
            &format!("/api/v1/{path}"),
            headers,
            body.as_ref(),
        )
        .unwrap()
    }

    #[track_caller]
    fn send(self, method: &str, path: &str, body: &Value) -> Value {
        let response = self.raw_request(method, path, &[JSON], body.to_string());
        assert!(response.status < 300, "{path}: {}", response.text());
        response.json()
    }

    /// Returns the JSON body, or null unless the status is 200.
    fn get(self, path: &str) -> Value {
        let response = self.raw_request("GET", path, &[], "");
        if response.status == 200 {
            response.json()
        } else {
            Value::Null
        }
    }

    fn try_ctl(self, arguments: &[&str]) -> Outcome {
        umbel(
            &[
                &["ctl", "--server", &format!("http://{}", self.0)],
                arguments,
            ]
            .concat(),
        )
    }

    #[track_caller]
    fn ctl(self, arguments: &[&str]) -> String {
        let output = self.try_ctl(arguments);
        assert_eq!(output.code, Some(0), "{output:?}");
        output.out
    }

    fn latest(self, sensor: u32, metric: &str) -> Option<f64> {
        self.get(&format!("devices/f2-sensor-{sensor}/metrics"))["metrics"][metric]["value"]
            .as_f64()
    }
}

fn issue(service: SocketAddr, mac: &str) -> HttpResponse {
    let body = json!({ "mac": mac }).to_string();
    request(service, "POST", "/issue", &[JSON], body.as_bytes()).unwrap()
}

/// Builds a frame with the controller's own timestamp, which has no time zone and a wrong year.
fn frame(data: &str) -> Value {
    json!({"timestamp": "2031-12-05 08:00:30.250000", "data": data})
}

/// A controller with a climate sensor and a power meter.
fn tables() -> Value {
    let point = |id: u32,
                 template: u32,
                 label: &str,
                 encoding: &str,
                 offset: u32,
                 decimals: u32,
                 unit: &str| {
        json!({
            "datapointid": id, "devicetemplateid": template, "label": label, "dataencoding": encoding,
            "offset": offset, "length": 2, "decimals": decimals, "append": unit,
        })
    };
    json!({
        "devicetypes": [],
        "devicetemplates": [],
        "devices": [
            {"deviceid": 1, "devicename": "Hall", "devicetemplateid": 1, "macaddress": MAC},
            {"deviceid": 5, "devicename": "Hall climate", "devicetemplateid": 2},
            {"deviceid": 6, "devicename": "Kitchen power", "devicetemplateid": 3},
        ],
        "connectors": [
            {"connectorid": 1, "controllerid": 1, "connectornumber": 1},
            {"connectorid": 2, "controllerid": 1, "connectornumber": 2},
        ],
        "pins": [
            {"pinid": 1, "connectorid": 1, "position": 1, "deviceid": 5},
            {"pinid": 2, "connectorid": 2, "position": 2, "deviceid": 6},
        ],
        "datapoints": [
            point(1, 2, "Temperature", "Int16", 3, 2, " °C"),
            point(2, 2, "Humidity", "Uint16", 5, 2, " %"),
            point(3, 2, "CO2", "Uint16", 7, 0, " ppm"),
            point(4, 3, "Voltage", "Uint16", 3, 1, " V"),
        ],
    })
}
