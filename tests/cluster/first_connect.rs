//! Just-in-time provisioning registers a device exactly once, on any node and even if that node
//! fails.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;
use umbel_tests::{BackgroundProcess, Cluster, ClusterOptions, eventually, outcome, umbel};

const LAMPS: &str = r#"
kind: template
name: lamps
spec:
  enabled: true
  document:
    Resources:
      device:
        Type: AWS::IoT::Thing
        Properties: {ThingName: {Ref: "AWS::IoT::Certificate::CommonName"}, ThingTypeName: lamp}
      certificate:
        Type: AWS::IoT::Certificate
        Properties: {CertificateId: {Ref: "AWS::IoT::Certificate::Id"}, Status: ACTIVE}
"#;

/// A manufacturer's CA, created with openssl in the cluster's certificate directory.
struct ManufacturerCa(PathBuf);

impl ManufacturerCa {
    fn run(&self, line: &str) {
        let mut command = Command::new("bash");
        command.args(["-euo", "pipefail", "-c", line]);
        let output = outcome(command.current_dir(&self.0), "");
        assert_eq!(output.code, Some(0), "{line}: {output:?}");
    }

    fn new(folder: PathBuf) -> Self {
        let maker = Self(folder);
        maker.run(
            "openssl req -x509 -newkey rsa:2048 -nodes -keyout maker.key -out maker.pem -days 30 -subj /CN=Maker \
               -addext basicConstraints=critical,CA:TRUE 2>/dev/null
             printf 'basicConstraints=CA:FALSE\\n' > leaf.ext",
        );
        maker
    }

    fn sign(&self, device: &str) {
        self.run(&format!(
            "openssl req -newkey rsa:2048 -nodes -keyout {device}.key -subj /CN={device} -out {device}.csr 2>/dev/null
             openssl x509 -req -in {device}.csr -CA maker.pem -CAkey maker.key -CAcreateserial -days 9 \
               -extfile leaf.ext -out {device}.pem 2>/dev/null"
        ));
    }
}

fn publish_command(cluster: &Cluster, folder: &Path, node: usize, device: &str) -> Command {
    let port = cluster
        .node(node)
        .listener_address("mqtts")
        .port()
        .to_string();
    let topic = format!("umbel/devices/{device}/test");
    let mut command = Command::new("timeout");
    command.current_dir(folder).args(["5", "mosquitto_pub"]);
    command.args(["-h", "localhost", "-p", &port, "-V", "311", "-q", "1"]);
    command.args(["-i", device, "-t", &topic, "-m", "1", "--cafile", "ca.pem"]);
    command.args(["--cert", &format!("{device}.pem")]);
    command.args(["--key", &format!("{device}.key")]);
    command
}

fn items(cluster: &Cluster, path: &str) -> Vec<Value> {
    let page = cluster.node(1).get(path).unwrap();
    page["items"].as_array().unwrap().clone()
}

#[test]
#[ignore = "slow, system: needs OpenSSL"]
fn a_device_whose_node_dies_in_its_first_connect_gets_one_identity() {
    let mut cluster = Cluster::with(ClusterOptions {
        has_certificates: true,
        ..ClusterOptions::default()
    });
    let manufacturer = ManufacturerCa::new(cluster.issue("any"));
    let folder = manufacturer.0.clone();
    fs::write(folder.join("lamps.yaml"), LAMPS).unwrap();
    let path = |file: &str| folder.join(file).display().to_string();
    let server = cluster.node(0).server();
    let (template, certificate) = (path("lamps.yaml"), path("maker.pem"));
    for arguments in [
        &["ctl", "--server", &server, "apply", "-f", &template][..],
        &[
            "ca",
            "import",
            "acme",
            "--certificate",
            &certificate,
            "--newcomers",
            "register",
            "--template",
            "lamps",
            "--server",
            &server,
        ],
    ] {
        let output = umbel(arguments);
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    let mut devices = Vec::new();
    for victim in cluster.indices() {
        let fresh = ["a", "b", "c"].map(|name| format!("lamp-{victim}-{name}"));
        for device in &fresh {
            manufacturer.sign(device);
        }
        let connecting = fresh.iter().map(|device| {
            let mut command = publish_command(&cluster, &folder, victim, device);
            BackgroundProcess::start(&mut command)
        });
        let connecting: Vec<_> = connecting.collect();
        let first = &fresh[0];
        // Kill the node while a device is between its handshake and its registration.
        eventually("one certificate is registered", || {
            let other = cluster.node((victim + 1) % 3);
            let registered = other.get("/api/v1/certificates")?;
            registered
                .to_string()
                .contains(first.as_str())
                .then_some(())
        });
        cluster.node(victim).send_sigkill();
        drop(connecting);
        cluster.node_mut(victim).kill();
        cluster.node_mut(victim).start();
        cluster.wait_until_stable();
        devices.extend(fresh);
    }
    for (number, device) in devices.iter().enumerate() {
        eventually(format!("{device} is let in"), || {
            let mut command = publish_command(&cluster, &folder, number % 3, device);
            (outcome(&mut command, "").code == Some(0)).then_some(())
        });
    }
    let registered = items(&cluster, "/api/v1/certificates?status=active");
    let mut registered_devices: Vec<_> = registered
        .iter()
        .filter(|item| item["origin"] == "first-connect")
        .map(|item| item["device"].as_str().unwrap().to_owned())
        .collect();
    registered_devices.sort();
    assert_eq!(registered_devices, devices);
    let lamps = items(&cluster, "/api/v1/devices?type=lamp");
    assert_eq!(lamps.len(), devices.len());
}
