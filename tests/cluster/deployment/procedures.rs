//! The Kubernetes procedures of the manual, with the chart's configuration over IPv6.

use std::{
    fs::{self, File},
    process::{Command, Output},
};

use serde_json::{Value, json};
use umbel_testbed::{Process, run_checked};
use umbel_tests::eventually;

use super::{Containers, HTTP_PORT, create_tls_secret, helm};

const SHADOW: &str = "/api/v1/devices/camera/shadows/$classic";
const RESTORE: &str = "restore --in - --config etc/umbel.toml --passphrase-file etc/passphrase";

fn config_map(values: &str) -> String {
    run_checked(helm("template", values).args(["--show-only", "templates/configmap.yaml"])).unwrap()
}

fn name(n: usize) -> String {
    format!("release-name-{n}")
}

fn address(n: usize) -> String {
    format!("fd77::{}", n + 1)
}

struct Pods(Containers);

impl Pods {
    fn install(replicas: usize, values: &str) -> Self {
        let map = config_map(&format!("ipv6=true,replicas={replicas},{values}"));
        let containers = Containers::new(map.split_once("umbel.toml: |").unwrap().1);
        create_tls_secret(&containers.path("etc/tls"));
        fs::write(containers.path("etc/passphrase"), "correct horse battery").unwrap();
        fs::write(containers.path("input"), "").unwrap();

        let mut records = Vec::new();
        for n in 0..replicas {
            let namespace = containers.namespace(n);
            namespace
                .run(&["ip", "-4", "address", "flush", "dev", "eth0"])
                .unwrap();
            let prefix = address(n) + "/64";
            namespace
                .run(&["ip", "address", "add", &prefix, "dev", "eth0", "nodad"])
                .unwrap();
            records.push(address(n) + " release-name-nodes.iot.svc\n");
        }
        containers.set_dns(&[]);
        fs::write(containers.path("hosts"), records.concat()).unwrap();
        Self(containers)
    }

    fn command(&self, n: usize, line: &str) -> Command {
        let mut command = self.0.command(&name(n));
        command
            .args(line.split(' '))
            .current_dir(&self.0.root)
            .env("UMBEL__STORAGE__WARN_BELOW", "300MiB")
            .env("UMBEL__CLUSTER__ADVERTISE", address(n))
            .env(
                "UMBEL_MAINTENANCE_FILE",
                format!("etc/maintenance-{}", name(n)),
            );
        command
    }

    fn start(&self, n: usize) -> Process {
        let command = self.command(n, "node --config etc/umbel.toml");
        let spawn = || Process::spawn(&self.0.path(&name(n)), command);
        self.0.namespace(n).inside(spawn).unwrap().unwrap()
    }

    /// Like `kubectl exec -i`, with the file `input` as standard input.
    fn exec(&self, n: usize, line: &str, code: i32) -> Output {
        let mut command = self.command(n, line);
        command.stdin(File::open(self.0.path("input")).unwrap());
        let output = self
            .0
            .namespace(n)
            .inside(|| command.output())
            .unwrap()
            .unwrap();
        assert_eq!(
            output.status.code(),
            Some(code),
            "{line}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        output
    }

    /// Updates the files of the `ConfigMap`, as the kubelet does.
    fn set_maintenance(&self, pods: &str) {
        let map = config_map(&format!("maintenance={pods}"));
        for key in (0..3).map(|n| format!("maintenance-{}", name(n))) {
            let file = self.0.path("etc").join(&key);
            if map.contains(&format!("\n  {key}:")) {
                fs::write(file, "").unwrap();
            } else if file.exists() {
                fs::remove_file(file).unwrap();
            }
        }
    }

    fn delete_data(&self, n: usize) {
        fs::remove_dir_all(self.0.path(&name(n)).join("data")).unwrap();
    }

    fn request(&self, n: usize, method: &str, path: &str, body: &[u8]) -> Value {
        eventually(format!("{method} {path}"), || {
            let response = self.0.http(n, HTTP_PORT, method, path, body)?;
            (response.status < 300).then(|| response.json())
        })
    }
}

#[test]
#[ignore = "slow, system: needs root and Helm"]
fn pods_in_maintenance_mode_are_restored_and_recovered() {
    let pods = Pods::install(3, "shards=6");
    let all = [0, 1, 2];
    let running = all.map(|n| pods.start(n));
    pods.0.wait_for_cluster(all);
    pods.request(0, "PUT", SHADOW, br#"{"desired":{"n":1}}"#);
    let backup = pods.exec(
        0,
        "backup --out - --firmware --encrypt --passphrase-file etc/passphrase",
        0,
    );
    fs::write(pods.0.path("input"), backup.stdout).unwrap();
    pods.request(0, "PUT", SHADOW, br#"{"desired":{"n":2}}"#);
    drop(running);

    let recover = "cluster recover --config etc/umbel.toml --other-nodes-are-lost";
    for (emptied, command) in [(0..3, RESTORE), (1..3, recover)] {
        pods.set_maintenance("{0,1,2}");
        let _running = all.map(|n| pods.start(n));
        for n in all {
            pods.0.assert_waits(n, "maintenance mode");
        }
        emptied.for_each(|n| pods.delete_data(n));
        pods.exec(0, command, 0);

        pods.set_maintenance("null");
        pods.0.wait_for_cluster(all);
        assert_eq!(
            pods.request(2, "GET", SHADOW, b"")["desired"],
            json!({ "n": 1 })
        );
    }
}

#[test]
#[ignore = "slow, system: needs root and Helm"]
fn five_pods_are_backed_up_and_repaired_after_two_lost_volumes() {
    let pods = Pods::install(5, "backup.folder=/etc/umbel/backups,backup.every=10s");
    let folder = pods.0.path("etc/backups");
    fs::create_dir(&folder).unwrap();
    let wait_for_file = |extension: &str| {
        eventually(format!("a scheduled .{extension} file exists"), || {
            fs::read_dir(&folder)
                .ok()?
                .flatten()
                .find(|file| file.path().extension() == Some(extension.as_ref()))
        });
    };
    let all = [0, 1, 2, 3, 4];
    let mut running = all.map(|n| Some(pods.start(n)));
    pods.0.wait_for_cluster(all);
    pods.request(0, "PUT", SHADOW, br#"{"desired":{"n":1}}"#);
    wait_for_file("backup");

    let ids = all.map(|n| pods.request(n, "GET", "/api/v1/cluster", b"")["me"].clone());
    let shards = pods.request(0, "GET", "/api/v1/cluster/shards", b"");
    let replicas = shards["items"][0]["planned"].as_array().unwrap();
    let lost: Vec<_> = (1..5)
        .filter(|n| replicas.contains(&ids[*n]))
        .take(2)
        .collect();
    for &n in &lost {
        drop(running[n].take());
        pods.delete_data(n);
    }
    let _replacements: Vec<_> = lost.iter().map(|n| pods.start(*n)).collect();
    // An owner serves its shard until its lease expires.
    eventually("a shard has no owner", || {
        let cluster = pods.request(0, "GET", "/api/v1/cluster", b"");
        (cluster["shards_served"].as_u64()? < cluster["shards"].as_u64()?).then_some(())
    });

    let backup = pods.exec(
        0,
        "backup --out - --partial --history --encrypt --passphrase-file etc/passphrase",
        0,
    );
    assert!(String::from_utf8_lossy(&backup.stderr).contains("unavailable shards"));
    wait_for_file("partial");
    let repair = format!(
        "ctl cluster repair --lost {},{}",
        ids[lost[0]], ids[lost[1]]
    );
    pods.exec(0, &format!("{repair} --dry-run"), 0);
    pods.exec(0, &repair, 0);
    pods.0.wait_for_cluster(all);
    assert_eq!(
        pods.request(0, "GET", SHADOW, b"")["desired"],
        json!({ "n": 1 })
    );

    eventually("later backups have another prefix", || {
        let status = pods.request(0, "GET", "/api/v1/cluster/backup-status", b"");
        let name = status["last_success"]["name"].as_str()?;
        name.split('-').nth(1)?.contains('r').then_some(())
    });

    drop(running);
    pods.delete_data(0);
    fs::write(pods.0.path("input"), backup.stdout).unwrap();
    let rejected = pods.exec(0, RESTORE, 1);
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("add --partial"));
    pods.exec(0, &format!("{RESTORE} --partial"), 0);
}
