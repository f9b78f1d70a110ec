//! Edge sites that run their own Umbel, with an interruptible connection to the cloud.

mod certificates;
mod deletions;
mod failures;
mod firmware;
mod long_outage;
mod mixed_fleet;
mod remote_operations;
mod sync;

use std::process::Command;

use serde_json::{Value, json};
use umbel_tests::{
    Cluster, ClusterOptions, Member, Outcome, TcpProxy, eventually, outcome, search_path,
};

/// A cloud, the site `hq`, and the proxy between them.
struct SiteFixture {
    cloud: Cluster,
    site: Cluster,
    line: TcpProxy,
}

fn plan(nodes: usize) -> ClusterOptions {
    ClusterOptions {
        nodes,
        shards: 4,
        has_certificates: true,
        extra_config: "[api]\nbind = \"127.0.0.1:0\"\n",
        ..ClusterOptions::default()
    }
}

impl SiteFixture {
    /// Creates the pair without joining the site.
    fn new(cloud: Cluster, site: Cluster) -> Self {
        let this = Self {
            cloud,
            site,
            line: TcpProxy::start(&[]),
        };
        this.follow_cloud();
        for end in [this.cloud(), this.site()] {
            wait_for_ca(end);
        }
        this
    }

    fn start() -> Self {
        Self::new(Cluster::with(plan(1)), Cluster::with(plan(1)))
    }

    /// Points the proxy at the running cloud nodes.
    fn follow_cloud(&self) {
        let targets: Vec<_> = self
            .cloud
            .running()
            .map(|node| node.listener_address("api"))
            .collect();
        self.line.set_targets(&targets);
    }

    fn cloud(&self) -> &Member {
        self.cloud.running().next().unwrap()
    }

    fn site(&self) -> &Member {
        self.site.running().next().unwrap()
    }

    fn token(&self) -> String {
        shell_ok(
            self.cloud(),
            &format!("umbel ctl sites token hq --cloud {}", self.line.url()),
        )
        .trim()
        .to_owned()
    }

    fn join(&self, options: &str) {
        shell_ok(
            self.site(),
            &format!("umbel ctl sites join {} {options}", self.token()),
        );
    }

    /// Triggers exchanges until neither side has anything to send.
    fn sync(&self) {
        let mut last = Value::Null;
        let is_synced = |link: &Value| {
            link["state"] == "connected" && link["to_send"] == 0 && link["events_to_send"] == false
        };
        // The timeout applies per step, because a thousand devices are slow on a busy machine.
        while !is_synced(&last) || !is_synced(&link(self.cloud())) {
            last = eventually(format!("an exchange comes forward from {last}"), || {
                let response = self
                    .site()
                    .http("POST", "/api/v1/sites/hq/link/sync", &[], b"")
                    .ok()?;
                let current = response.json();
                let has_progressed = ["sent", "received", "to_send"]
                    .iter()
                    .any(|counter| current[counter] != last[counter]);
                let is_finished =
                    response.status == 200 && is_synced(&current) && is_synced(&link(self.cloud()));
                let state = if response.status == 200 {
                    current["state"].clone()
                } else {
                    json!("under way")
                };
                (response.status < 300 && (has_progressed || is_finished)).then(|| {
                    let mut current = current;
                    current["state"] = state;
                    current
                })
            });
        }
    }

    /// Asserts that both sides agree on the projection `select` of a resource, and returns it.
    fn both(&self, path: &str, select: impl Fn(Value) -> Value) -> Value {
        let [site, cloud] = [self.site(), self.cloud()].map(|node| select(get(node, path)));
        assert_eq!(site, cloud, "{path} at the site, and in the cloud");
        site
    }

    /// The state of a device's classic shadow, which is the same on both ends.
    fn shadow(&self, device: &str) -> Value {
        self.both(
            &shadow(device),
            |document| json!({"desired": document["desired"], "reported": document["reported"]}),
        )
    }

    /// Returns each conflict's subject, reason, kept value and lost value. Both sides must agree.
    fn conflicts(&self, query: &str) -> Vec<Value> {
        let items = self.both(&format!("sites/hq/conflicts?{query}"), |page| {
            page["items"].clone()
        });
        let summarize = |conflict: &Value| {
            json!([
                conflict["kind"],
                conflict["member"],
                conflict["reason"],
                conflict["kept"]["value"],
                conflict["lost"]["value"]
            ])
        };
        items.as_array().unwrap().iter().map(summarize).collect()
    }
}

/// Waits until a new cluster has imported its machine's CA.
fn wait_for_ca(node: &Member) {
    eventually("the CA is in the catalog", || {
        shell(node, "umbel ctl get authority default")
            .code
            .filter(|code| *code == 0)
    });
}

fn shadow(device: &str) -> String {
    format!("devices/{device}/shadows/$classic")
}

fn link(node: &Member) -> Value {
    get(node, "sites/hq/link")
}

/// Gets an API resource. Returns `Null` on 404.
fn get(node: &Member, path: &str) -> Value {
    eventually(path, || {
        let response = node
            .http("GET", &format!("/api/v1/{path}"), &[], b"")
            .ok()?;
        match response.status {
            200 => Some(response.json()),
            404 => Some(Value::Null),
            _ => None,
        }
    })
}

/// Sends a write request with retries. `Null` means no body.
fn write(node: &Member, method: &str, path: &str, body: &Value) {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    eventually(path, || {
        let json = [("content-type", "application/json")];
        let response = node
            .http(method, &format!("/api/v1/{path}"), &json, body.as_bytes())
            .ok()?;
        assert!(
            response.status < 300 || response.status >= 429,
            "{method} {path}: {}",
            response.text()
        );
        (response.status < 300).then_some(())
    });
}

/// Runs a shell command in a node's directory, with `umbel ctl` pointed at that node.
fn shell(node: &Member, line: &str) -> Outcome {
    let mut command = Command::new("bash");
    command
        .args(["-euo", "pipefail", "-c", line])
        .current_dir(node.folder())
        .env("UMBEL_SERVER", node.server())
        .env("PATH", search_path());
    outcome(&mut command, "")
}

fn shell_ok(node: &Member, line: &str) -> String {
    let output = shell(node, line);
    assert_eq!(output.code, Some(0), "{line}: {output:?}");
    output.out
}

/// Runs a command that must fail, and returns its standard error.
fn shell_error(node: &Member, line: &str) -> String {
    let output = shell(node, line);
    assert_ne!(output.code, Some(0), "{line}: {output:?}");
    output.error
}
