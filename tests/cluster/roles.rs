//! A team at work: each with rights of their own, each at a desk of their own.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};
use umbel_tests::{
    Authority, Cluster, Events, Member, Outcome, Plan, Served, eventually, outcome, program,
    request,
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
const PEOPLE: &str = "\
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

/// Where a node is asked: on its own machine, and from other desks.
#[derive(Clone, Copy)]
struct Door {
    near: SocketAddr,
    far: SocketAddr,
}

impl Door {
    fn of(node: &Member) -> Self {
        Self {
            near: node.at("http"),
            far: node.at("api"),
        }
    }

    fn put(self, path: &str, body: &Value) {
        let json = [("content-type", "application/json")];
        let body = body.to_string();
        let answer = request(self.near, "PUT", path, &json, body.as_bytes()).unwrap();
        assert!(answer.status < 300, "{path}: {}", answer.text());
    }
}

/// Somebody with contexts that nobody else has.
struct Person {
    name: &'static str,
    contexts: PathBuf,
    ca: PathBuf,
}

impl Person {
    fn umbel(&self, verb: &str, arguments: &[&str], input: &str) -> Outcome {
        let mut command = Command::new(program("umbel"));
        command.arg(verb).arg("--contexts").arg(&self.contexts);
        outcome(command.args(arguments), input)
    }

    /// Comes in at a node, and stays there.
    fn enters(&self, door: Door) {
        let url = format!("https://localhost:{}", door.far.port());
        let ca = self.ca.display().to_string();
        let password = format!("correct-horse-{}\n", self.name);
        let login = ["login", &url, "--user", self.name, "--ca", &ca];
        well(self.umbel("ctl", &login, &password));
    }

    fn ctl(&self, arguments: &[&str]) -> Outcome {
        self.umbel("ctl", arguments, "")
    }

    fn sees(&self, arguments: &[&str]) -> Value {
        let shown = well(self.ctl(&[&["-o", "json"], arguments].concat()));
        serde_json::from_str(&shown).unwrap()
    }

    /// The names in a list.
    fn lists(&self, arguments: &[&str]) -> Vec<String> {
        let listed = self.sees(arguments);
        let items = listed["items"].as_array().unwrap().iter();
        let name = |item: &Value| {
            let name = item["name"].as_str().or_else(|| item["id"].as_str());
            name.unwrap().to_owned()
        };
        items.map(name).collect()
    }
}

fn well(outcome: Outcome) -> String {
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    outcome.out
}

/// What cannot be done, and why not.
fn refused(outcome: &Outcome, why: &str) {
    assert_ne!(outcome.code, Some(0), "{outcome:?}");
    assert!(outcome.error.contains(why), "{outcome:?}");
}

struct Team {
    admin: Person,
    operator: Person,
    viewer: Person,
    /// The operator's program.
    token: String,
    /// How often a lamp was changed.
    changes: u64,
}

impl Team {
    /// The first administrator is made on the machine, and defines the rest.
    fn gathers(door: Door, folder: &Path, ca: &Path) -> Self {
        let person = |name| Person {
            name,
            contexts: folder.join(format!("{name}.toml")),
            ca: ca.to_owned(),
        };
        let admin = person("ada");
        let near = format!("http://{}", door.near);
        let add = ["--server", &near, "add", "ada", "--role", "admin"];
        well(admin.umbel("user", &add, "correct-horse-ada\n"));
        admin.enters(door);
        let fleet = folder.join("fleet");
        fs::create_dir(&fleet).unwrap();
        fs::write(fleet.join("sites.yaml"), SITES).unwrap();
        fs::write(fleet.join("people.yaml"), PEOPLE).unwrap();
        let apply = ["apply", "-f", fleet.to_str().unwrap()];
        let applied = well(admin.ctl(&apply));
        assert_eq!(applied.matches(" created\n").count(), 5, "{applied}");
        let again = well(admin.ctl(&apply));
        assert_eq!(again, applied.replace("created", "unchanged"));
        let create = ["create", "watch", "--user", "olga"];
        let token = well(admin.umbel("token", &create, ""));
        for (device, site) in [("lamp", "hq"), ("press", "plant")] {
            door.put(
                &format!("/api/v1/devices/{device}"),
                &json!({ "site": site }),
            );
        }
        Self {
            admin,
            operator: person("olga"),
            viewer: person("victor"),
            token: token.trim().to_owned(),
            changes: 0,
        }
    }

    /// A node that was started a moment ago lets them in.
    fn is_known(&self, door: Door) {
        let bearer = format!("Bearer {}", self.token);
        let headers = [("authorization", bearer.as_str())];
        let answer = request(door.near, "GET", "/api/v1/me", &headers, b"").unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
        self.operator.enters(door);
    }

    /// What is made at one node counts at once at the others.
    fn makes_tokens(&self, doors: &[Door]) {
        for name in ["a", "b", "c", "d", "e"] {
            let create = ["create", name, "--user", "olga"];
            let token = well(self.admin.umbel("token", &create, ""));
            let bearer = format!("Bearer {}", token.trim());
            for door in doors {
                let headers = [("authorization", bearer.as_str())];
                let answer = request(door.near, "GET", "/api/v1/me", &headers, b"").unwrap();
                assert_eq!(answer.status, 200, "{}", answer.text());
            }
        }
    }

    /// Everybody comes in at this node, and finds what they may see and change there.
    fn works(&mut self, door: Door) {
        for person in [&self.admin, &self.operator, &self.viewer] {
            person.enters(door);
        }
        assert_eq!(self.viewer.lists(&["devices"]), ["lamp", "press"]);
        assert_eq!(self.viewer.lists(&["get", "sites"]), ["hq", "plant"]);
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
        self.operates(door);
    }

    /// The operator is there for one site, and the rest is not there for her.
    fn operates(&mut self, door: Door) {
        let olga = &self.operator;
        assert_eq!(olga.lists(&["devices"]), ["lamp"]);
        let sites = olga.sees(&["get", "sites"]);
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
        let mut events = Events::open(door.near, &[("authorization", &bearer)]);
        for _ in 0..2 {
            self.changes += 1;
            let desired = json!({ "n": self.changes }).to_string();
            for (who, device) in [(&self.admin, "press"), (&self.operator, "lamp")] {
                well(who.ctl(&["shadow", "set", device, "--desired", &desired]));
            }
            let (_, event) = events.about("");
            assert!(event.contains("\"lamp\""), "{event}");
        }
    }

    /// What the log tells, the earliest first.
    fn story(&self) -> Option<Vec<String>> {
        let log = self.admin.sees(&["audit", "--all"]);
        if log.get("missing_shards").is_some() {
            return None;
        }
        let entries = log["items"].as_array()?.iter().rev();
        // Everybody comes and goes.
        let entries = entries.filter(|entry| entry["kind"] != "session");
        let told = |entry: &Value| {
            let part = |name: &str| entry[name].as_str().unwrap_or("-").to_owned();
            let [by, verb, kind, name] = ["by", "verb", "kind", "name"].map(part);
            format!("{by} {verb} {kind} {name} {}", entry["status"])
        };
        Some(entries.map(told).collect())
    }

    fn told(&self) {
        let count = |story: &[String], line: &str| {
            let same = story.iter().filter(|told| *told == line);
            same.count() as u64
        };
        // While a shard has no owner an entry waits, and so does whoever reads the log.
        let story = eventually("the log tells all changes of the lamp", || {
            let story = self.story()?;
            let changes = count(&story, "olga change shadow $classic 200");
            (changes == self.changes).then_some(story)
        });
        let count = |line: &str| count(&story, line);
        for made in [
            "local create user ada 201",
            "ada create site hq 201",
            "ada create user olga 201",
            "ada create role at-hq 201",
            "ada create token watch 201",
            "local create device lamp 201",
        ] {
            assert_eq!(count(made), 1, "{made}: {story:#?}");
        }
        assert_eq!(count("ada change shadow $classic 200"), self.changes);
        // Whoever has the machine's own key shows it at once.
        let refused = |told: &&String| told.starts_with("local ") && told.ends_with(" 403");
        assert_eq!(story.iter().find(refused), None, "{story:#?}");
        let tried = story
            .iter()
            .any(|told| told.starts_with("victor ") && told.ends_with(" 403"));
        assert!(tried, "{story:#?}");
        let did = |told: &&String| told.starts_with("victor ") && told.ends_with(" 200");
        assert_eq!(story.iter().find(did), None, "{story:#?}");
    }

    /// A script comes in until its token ends.
    fn script(&self, door: Door) {
        let create = ["create", "nightly", "--user", "olga", "--expires", "8s"];
        let token = well(self.admin.umbel("token", &create, ""));
        let url = format!("https://localhost:{}", door.far.port());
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
        well(self.admin.ctl(&list));
        let ended = eventually("the token ends", || {
            let asked = self.admin.ctl(&list);
            (asked.code != Some(0)).then_some(asked)
        });
        refused(&ended, "it expired at 20");
    }

    /// Who is kept out is out at once, wherever they are.
    fn parts(&self, doors: &[Door]) {
        let bearer = format!("Bearer {}", self.token);
        let open = |door: &Door| Events::open(door.near, &[("authorization", &bearer)]);
        let streams: Vec<_> = doors.iter().map(open).collect();
        well(self.admin.umbel("user", &["disable", "olga"], ""));
        for stream in streams {
            stream.rest();
        }
        refused(&self.operator.ctl(&["devices"]), "(401)");
    }
}

#[test]
fn a_team_shares_one_node_and_each_has_their_own_rights() {
    let toml = format!("{API}{TLS}{LISTENER}");
    let node = Served::start(&toml, |folder| {
        Authority::create(folder);
    });
    let door = Door {
        near: node.at("http"),
        far: node.at("api"),
    };
    let mut team = Team::gathers(door, node.folder(), &node.folder().join("ca/ca.pem"));
    team.works(door);
    team.script(door);
    team.told();
    team.parts(&[door]);
}

#[test]
fn a_team_goes_on_with_the_same_rights_when_one_of_three_nodes_is_killed() {
    let mut cluster = Cluster::with(Plan {
        nodes: 2,
        has_certificates: true,
        more: API,
        ..Plan::default()
    });
    let ca = cluster.issue("lamp").join("ca.pem");
    let doors = |cluster: &Cluster| -> Vec<Door> { cluster.running().map(Door::of).collect() };
    let first = doors(&cluster)[0];
    let folder = cluster.node(0).folder().to_owned();
    let mut team = Team::gathers(first, &folder, &ca);
    let third = cluster.add();
    team.is_known(Door::of(cluster.node(third)));
    cluster.settled();
    team.makes_tokens(&doors(&cluster));
    let owner = cluster.owner_of("lamp");
    team.works(Door::of(cluster.node(owner)));
    cluster.node_mut(owner).kill();
    let left = doors(&cluster);
    for door in &left {
        team.works(*door);
    }
    cluster.node_mut(owner).start();
    cluster.settled();
    team.works(Door::of(cluster.node(owner)));
    team.told();
    team.parts(&doors(&cluster));
}
