//! One firmware rollout to real agents in difficult conditions.

use std::{
    fs,
    io::{Read as _, Write as _, copy},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    path::PathBuf,
    process::Command,
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use umbel_tests::{Cluster, Member, eventually, program};

use super::{SiteFixture, get, plan, shell_ok, write};
use crate::edge::device::Agent;

const INSTALL: &str = "cd $UMBEL_EDGE_DIR; cat $UMBEL_FIRMWARE_FILE >> installed; echo $UMBEL_FIRMWARE_VERSION > version";

/// Forwards one connection, with 1 kB/s toward the device. A device that loses it cannot finish.
#[expect(clippy::disallowed_methods, reason = "the sleep is the simulated link")]
fn slow_link(target: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        let (device, _) = listener.accept().unwrap();
        let server = TcpStream::connect(target).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                drop(copy(&mut &device, &mut &server));
                drop(server.shutdown(Shutdown::Both));
            });
            let mut buffer = [0; 250];
            while let Ok(count @ 1..) = (&server).read(&mut buffer) {
                thread::sleep(Duration::from_millis(count as u64));
                drop((&device).write_all(&buffer[..count]));
            }
        });
    });
    address
}

/// A provisioned device that runs version 1.
struct Device {
    folder: PathBuf,
    broker: SocketAddr,
}

impl Device {
    fn new(cluster: &Cluster, id: &str, device_type: &str) -> Self {
        let node = cluster.node(0);
        write(
            node,
            "PUT",
            &format!("devices/{id}"),
            &json!({"type": device_type}),
        );
        let ca = cluster.issue(id).display().to_string();
        let broker = node.listener_address("mqtts");
        let port = broker.port();
        shell_ok(node, &format!(
            "umbel-edge --dir {id} provision --own --cert {ca}/{id}.pem --key {ca}/{id}.key --ca {ca}/ca.pem --mqtt localhost:{port}
             echo 1 > {id}/version"
        ));
        Self {
            folder: node.folder().join(id),
            broker,
        }
    }

    fn start(&self) -> Agent {
        let log = self.folder.with_extension("log");
        let child = Command::new(program("umbel-edge"))
            .arg("--dir")
            .arg(&self.folder)
            .args(["run", "--firmware-version", "cat $UMBEL_EDGE_DIR/version"])
            .args(["--on-firmware", INSTALL])
            .env(
                "UMBEL_EDGE_MQTT",
                format!("localhost:{}", self.broker.port()),
            )
            .env("UMBEL_EDGE_BACKOFF_MAX", "300ms")
            .stderr(fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        Agent { child, log }
    }

    fn installed(&self) -> Option<Vec<u8>> {
        fs::read(self.folder.join("installed")).ok()
    }
}

fn wait_for_execution(node: &Member, device: &str, status: &str) -> Value {
    eventually(format!("{device} is {status}"), || {
        let page = get(node, "rollouts/update/executions");
        let mut items = page["items"].as_array()?.iter();
        items
            .find(|item| item["device"] == device && item["status"] == status)
            .cloned()
    })
}

fn wait_for_version(node: &Member, device: &str, version: &str) {
    eventually(format!("{device} runs {version}"), || {
        (get(node, &format!("devices/{device}"))["firmware_version"] == version).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn slow_sleeping_remote_and_unsuitable_devices_end_in_the_right_state_with_a_node_down() {
    let mut fixture = SiteFixture::new(Cluster::with(plan(3)), Cluster::with(plan(1)));
    fixture.join("--live");
    fixture.cloud.node_mut(2).kill();
    fixture.follow_cloud();
    let cloud = fixture.cloud();

    let mut slow = Device::new(&fixture.cloud, "slow", "door");
    slow.broker = slow_link(slow.broker);
    let sleeper = Device::new(&fixture.cloud, "sleeper", "door");
    let camera = Device::new(&fixture.cloud, "camera", "camera");
    let remote = Device::new(&fixture.site, "remote", "door");
    let _agents = [&slow, &camera, &remote].map(Device::start);
    let awake = sleeper.start();
    wait_for_version(fixture.site(), "remote", "1");
    fixture.sync();
    let devices = ["slow", "sleeper", "camera", "remote"];
    for device in devices {
        wait_for_version(cloud, device, "1");
    }
    drop(awake);

    // As one block, this image would exceed the agent's timeout on the slow link.
    let image: Vec<_> = (0..6_500_u32).flat_map(u32::to_le_bytes).collect();
    fs::write(cloud.folder().join("image"), &image).unwrap();
    shell_ok(
        cloud,
        "umbel ctl artifact upload v2 image --version 2 --device-type door",
    );
    let firmware =
        json!({"artifact": "v2", "download_origin": "https://fleet", "url_lifetime": "2s"});
    let spec = json!({"targets": {"devices": devices}, "action": {"firmware": firmware}});
    write(cloud, "PUT", "rollouts/update", &json!({"spec": spec}));

    wait_for_execution(cloud, "sleeper", "queued");
    let url = shell_ok(cloud, "umbel ctl artifact url v2 --expires-in 2s");
    let path = url[url.find("/api/").unwrap()..]
        .split_whitespace()
        .next()
        .unwrap();
    eventually("a URL from the time of the release has expired", || {
        (cloud.http("GET", path, &[], b"").ok()?.status == 403).then_some(())
    });
    let _awake = sleeper.start();

    for (id, device) in [("slow", &slow), ("sleeper", &sleeper), ("remote", &remote)] {
        let execution = wait_for_execution(cloud, id, "succeeded");
        assert_eq!(execution["details"]["version"], "2", "{execution}");
        assert!(device.installed().is_some_and(|file| file == image), "{id}");
        wait_for_version(cloud, id, "2");
    }
    let skipped = wait_for_execution(cloud, "camera", "skipped");
    assert_eq!(skipped["code"], "WRONG_DEVICE_TYPE");
    assert!(skipped["reason"].to_string().contains("only for `door`"));
    assert_eq!(camera.installed(), None);
    eventually("the rollout is done", || {
        (get(cloud, "rollouts/update/status")["state"] == "done").then_some(())
    });
}
