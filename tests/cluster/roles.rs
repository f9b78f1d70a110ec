//! Several users with different permissions, each with their own CLI context.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};
use umbel_tests::{
    Cluster, ClusterOptions, ConfiguredNode, Events, Member, Outcome, TestCa, eventually, outcome,
    program, request,
};

const API: &str = "[api]\nbind = \"127.0.0.1:0\"\n";
const TLS: &str =
    "[tls]\nca = \"@/ca/ca.pem\"\ncertificate = \"@/ca/server.pem\"\nkey = \"@/ca/server.key\"\n";
const LISTENER: &str = "[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"client-id\"\n\
                        [cluster]\nshards = 4\n";

const SITES: &str = "\
kind: site
name: hq
spec: {description: where we are, time_zone: Europe/Vienna}
---
kind: site
name: plant
spec: {description: where things are made}
";
const USERS: &str = "\
kind: user
name: olga
spec: {roles: [at-hq], password: correct-horse-olga}
---
kind: user
name: victor
spec: {roles: [viewer], password: correct-horse-victor}
---
kind: role
name: at-hq
spec:
  devices: site:hq
  rights:
    - {kinds: [devices, shadows, clients, sites], verbs: ['*']}
";

/// A node's API addresses: local (`near`) and remote (`far`).
#[derive(Clone, Copy)]
struct ApiAddresses {
    near: SocketAddr,
    far: SocketAddr,
}

impl ApiAddresses {
    fn for_node(node: &Member) -> Self {
        Self {
            near: node.listener_address("http"),
            far: node.listener_address("api"),
        }
    }

    fn put(self, path: &str, body: &Value) {
        let json = [("content-type", "application/json")];
        let body = body.to_string();
        let response = request(self.near, "PUT", path, &json, body.as_bytes()).unwrap();
        assert!(response.status < 300, "{path}: {}", response.text());
    }
}

/// A user with a private contexts file.
struct CliUser {
    name: &'static str,
    contexts: PathBuf,
    ca: PathBuf,
}

impl CliUser {
    fn umbel(&self, verb: &str, arguments: &[&str], input: &str) -> Outcome {
        let mut command = Command::new(program("umbel"));
        command.arg(verb).arg("--contexts").arg(&self.contexts);
        outcome(command.args(arguments), input)
    }

    /// Logs in to a node and makes it the current context.
    fn log_in(&self, api: ApiAddresses) {
        let url = format!("https://localhost:{}", api.far.port());
        let ca = self.ca.display().to_string();
        let password = format!("correct-horse-{}\n", self.name);
        let login = ["login", &url, "--user", self.name, "--ca", &ca];
        expect_success(self.umbel("ctl", &login, &password));
    }

    fn ctl(&self, arguments: &[&str]) -> Outcome {
        self.umbel("ctl", arguments, "")
    }

    fn ctl_json(&self, arguments: &[&str]) -> Value {
        let output = expect_success(self.ctl(&[&["-o", "json"], arguments].concat()));
        serde_json::from_str(&output).unwrap()
    }

    /// The names in a list.
    fn list_names(&self, arguments: &[&str]) -> Vec<String> {
        let listed = self.ctl_json(arguments);
        let items = listed["items"].as_array().unwrap().iter();
        let name = |item: &Value| {
            let name = item["name"].as_str().or_else(|| item["id"].as_str());
            name.unwrap().to_owned()
        };
        items.map(name).collect()
    }
}

fn expect_success(outcome: Outcome) -> String {
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    outcome.out
}

/// Asserts that a command failed with this message.
fn refused(outcome: &Outcome, expected: &str) {
    assert_ne!(outcome.code, Some(0), "{outcome:?}");
    assert!(outcome.error.contains(expected), "{outcome:?}");
}

struct Team {
    admin: CliUser,
    operator: CliUser,
    viewer: CliUser,
    /// The operator's API token.
    token: String,
    /// Number of changes to the lamp.
    changes: u64,
}

impl Team {
    /// Creates the first administrator locally, who then defines the other users and resources.
    fn set_up(api: ApiAddresses, folder: &Path, ca: &Path) -> Self {
        let user = |name| CliUser {
            name,
            contexts: folder.join(format!("{name}.toml")),
            ca: ca.to_owned(),
        };

        let admin = user("ada");
        let local_url = format!("http://{}", api.near);
        let add = ["--server", &local_url, "add", "ada", "--role", "admin"];
        expect_success(admin.umbel("user", &add, "correct-horse-ada\n"));
        admin.log_in(api);

        let fleet = folder.join("fleet");
        fs::create_dir(&fleet).unwrap();
        fs::write(fleet.join("sites.yaml"), SITES).unwrap();
        fs::write(fleet.join("people.yaml"), USERS).unwrap();
        let apply = ["apply", "-f", fleet.to_str().unwrap()];
        let applied = expect_success(admin.ctl(&apply));
        assert_eq!(applied.matches(" created\n").count(), 5, "{applied}");
        let reapplied = expect_success(admin.ctl(&apply));
        assert_eq!(reapplied, applied.replace("created", "unchanged"));

        let create = ["create", "watch", "--user", "olga"];
        let token = expect_success(admin.umbel("token", &create, ""));
        for (device, site) in [("lamp", "hq"), ("press", "plant")] {
            api.put(
                &format!("/api/v1/devices/{device}"),
                &json!({ "site": site }),
            );
        }

        Self {
            admin,
            operator: user("olga"),
            viewer: user("victor"),
            token: token.trim().to_owned(),
            changes: 0,
        }
    }

    /// Checks that a newly started node accepts the token and the login.
    fn check_credentials(&self, api: ApiAddresses) {
        let bearer = format!("Bearer {}", self.token);
        let headers = [("authorization", bearer.as_str())];
        let response = request(api.near, "GET", "/api/v1/me", &headers, b"").unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
        self.operator.log_in(api);
    }

    /// Checks that a token created on one node is immediately valid on the others.
    fn check_new_tokens(&self, apis: &[ApiAddresses]) {
        for name in ["a", "b", "c", "d", "e"] {
            let create = ["create", name, "--user", "olga"];
            let token = expect_success(self.admin.umbel("token", &create, ""));
            let bearer = format!("Bearer {}", token.trim());
            for api in apis {
                let headers = [("authorization", bearer.as_str())];
                let response = request(api.near, "GET", "/api/v1/me", &headers, b"").unwrap();
                assert_eq!(response.status, 200, "{}", response.text());
            }
        }
    }

    /// Logs all users in to this node and checks their permissions.
    fn check_permissions(&mut self, api: ApiAddresses) {
        for user in [&self.admin, &self.operator, &self.viewer] {
            user.log_in(api);
        }

        assert_eq!(self.viewer.list_names(&["devices"]), ["lamp", "press"]);
        assert_eq!(self.viewer.list_names(&["get", "sites"]), ["hq", "plant"]);
        for change in [
            &["shadow", "set", "lamp", "--desired", "{}"][..],
            &["delete", "lamp"],
            &["delete", "site", "plant"],
            &["kick", "lamp"],
        ] {
            refused(&self.viewer.ctl(change), "victor has no permission to");
        }
        refused(&self.viewer.ctl(&["get", "users"]), "(403)");
        refused(&self.viewer.ctl(&["audit"]), "(403)");
        self.check_operator_scope(api);
    }

    /// Checks that the operator sees and changes only one site.
    fn check_operator_scope(&mut self, api: ApiAddresses) {
        let olga = &self.operator;
        assert_eq!(olga.list_names(&["devices"]), ["lamp"]);
        let sites = olga.ctl_json(&["get", "sites"]);
        assert_eq!(sites["items"].as_array().unwrap().len(), 1, "{sites}");
        assert_eq!(sites["items"][0]["device_count"], 1, "{sites}");

        for hidden in [
            &["device", "press"][..],
            &["shadow", "set", "press", "--desired", "{}"],
            &["delete", "press"],
            &["get", "site", "plant"],
        ] {
            let hidden = olga.ctl(hidden);
            refused(&hidden, "(404)");
            assert_eq!(hidden.code, Some(3), "{hidden:?}");
        }

        let bearer = format!("Bearer {}", self.token);
        let mut events = Events::open(api.near, &[("authorization", &bearer)]);
        for _ in 0..2 {
            self.changes += 1;
            let desired = json!({ "n": self.changes }).to_string();
            for (user, device) in [(&self.admin, "press"), (&self.operator, "lamp")] {
                expect_success(user.ctl(&["shadow", "set", device, "--desired", &desired]));
            }
            let (_, event) = events.next_for_device("");
            assert!(event.contains("\"lamp\""), "{event}");
        }
    }

    /// Returns the audit log, oldest first.
    fn audit_log(&self) -> Option<Vec<String>> {
        let log = self.admin.ctl_json(&["audit", "--all"]);
        if log.get("missing_shards").is_some() {
            return None;
        }

        let entries = log["items"].as_array()?.iter().rev();
        // Ignore logins and logouts.
        let entries = entries.filter(|entry| entry["kind"] != "session");
        let summarize = |entry: &Value| {
            let field = |name: &str| entry[name].as_str().unwrap_or("-").to_owned();
            let [actor, verb, kind, name] = ["by", "verb", "kind", "name"].map(field);
            format!("{actor} {verb} {kind} {name} {}", entry["status"])
        };
        Some(entries.map(summarize).collect())
    }

    fn check_audit_log(&self) {
        let count = |log: &[String], line: &str| {
            let matching = log.iter().filter(|entry| *entry == line);
            matching.count() as u64
        };
        // While a shard has no owner, its entries are delayed, so poll.
        let log = eventually("the audit log has all changes of the lamp", || {
            let log = self.audit_log()?;
            let changes = count(&log, "olga change shadow $classic 200");
            (changes == self.changes).then_some(log)
        });

        let count = |line: &str| count(&log, line);
        for creation in [
            "local create user ada 201",
            "ada create site hq 201",
            "ada create user olga 201",
            "ada create role at-hq 201",
            "ada create token watch 201",
            "local create device lamp 201",
        ] {
            assert_eq!(count(creation), 1, "{creation}: {log:#?}");
        }
        assert_eq!(count("ada change shadow $classic 200"), self.changes);

        // The CLI presents the local admin token on its first attempt, so no 403 is logged.
        let is_local_denial =
            |entry: &&String| entry.starts_with("local ") && entry.ends_with(" 403");
        assert_eq!(log.iter().find(is_local_denial), None, "{log:#?}");
        let has_viewer_denial = log
            .iter()
            .any(|entry| entry.starts_with("victor ") && entry.ends_with(" 403"));
        assert!(has_viewer_denial, "{log:#?}");
        let is_viewer_change =
            |entry: &&String| entry.starts_with("victor ") && entry.ends_with(" 200");
        assert_eq!(log.iter().find(is_viewer_change), None, "{log:#?}");
    }

    /// Checks that a token works until it expires.
    fn check_token_expiry(&self, api: ApiAddresses) {
        let create = ["create", "nightly", "--user", "olga", "--expires", "8s"];
        let token = expect_success(self.admin.umbel("token", &create, ""));
        let url = format!("https://localhost:{}", api.far.port());
        let ca = self.admin.ca.display().to_string();
        let list = [
            "--url",
            &url,
            "--ca",
            &ca,
            "--token",
            token.trim(),
            "devices",
        ];

        expect_success(self.admin.ctl(&list));
        let expired = eventually("the token expires", || {
            let outcome = self.admin.ctl(&list);
            (outcome.code != Some(0)).then_some(outcome)
        });
        refused(&expired, "it expired at 20");
    }

    /// Checks that disabling a user takes effect immediately on every node.
    fn check_disabled_user(&self, apis: &[ApiAddresses]) {
        let bearer = format!("Bearer {}", self.token);
        let open = |api: &ApiAddresses| Events::open(api.near, &[("authorization", &bearer)]);
        let streams: Vec<_> = apis.iter().map(open).collect();
        expect_success(self.admin.umbel("user", &["disable", "olga"], ""));
        for stream in streams {
            stream.read_remaining();
        }
        refused(&self.operator.ctl(&["devices"]), "(401)");
    }
}

#[test]
fn users_on_one_node_have_their_own_permissions() {
    let toml = format!("{API}{TLS}{LISTENER}");
    let node = ConfiguredNode::start(&toml, |folder| {
        TestCa::create(folder);
    });
    let api = ApiAddresses {
        near: node.listener_address("http"),
        far: node.listener_address("api"),
    };

    let mut team = Team::set_up(api, node.folder(), &node.folder().join("ca/ca.pem"));
    team.check_permissions(api);
    team.check_token_expiry(api);
    team.check_audit_log();
    team.check_disabled_user(&[api]);
}

#[test]
#[ignore = "slow"]
fn permissions_survive_the_failure_of_one_of_three_nodes() {
    let mut cluster = Cluster::with(ClusterOptions {
        nodes: 2,
        has_certificates: true,
        extra_config: API,
        ..ClusterOptions::default()
    });
    let ca = cluster.issue("lamp").join("ca.pem");
    let apis = |cluster: &Cluster| -> Vec<ApiAddresses> {
        cluster.running().map(ApiAddresses::for_node).collect()
    };
    let first = apis(&cluster)[0];
    let folder = cluster.node(0).folder().to_owned();
    let mut team = Team::set_up(first, &folder, &ca);

    let third = cluster.add();
    team.check_credentials(ApiAddresses::for_node(cluster.node(third)));
    cluster.wait_until_stable();
    team.check_new_tokens(&apis(&cluster));

    let owner = cluster.owner_of("lamp");
    team.check_permissions(ApiAddresses::for_node(cluster.node(owner)));
    cluster.node_mut(owner).kill();
    let survivors = apis(&cluster);
    for api in &survivors {
        team.check_permissions(*api);
    }

    cluster.node_mut(owner).start();
    cluster.wait_until_stable();
    team.check_permissions(ApiAddresses::for_node(cluster.node(owner)));
    team.check_audit_log();
    team.check_disabled_user(&apis(&cluster));
}
