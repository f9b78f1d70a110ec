//! What people define, from files into a node and through its life.

use std::{fs, path::Path, process::Command};

use umbel_tests::{Outcome, Served, outcome, program, umbel};

const ALONE: &str = "[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"client-id\"\n\
                     [cluster]\nshards = 4\n";

const SITES: &str = "\
# where we are
kind: site
name: hq
spec:
  address: Größe 1
  zones: [{name: hall, floors: [0, G]}]
---
kind: role
name: till
spec: {policy: shop}   # which comes later
";
const SHOP: &str = r#"{"kind":"policy","name":"shop","spec":{"Version":"2012-10-17",
    "Statement":[{"Effect":"Allow","Action":"iot:*","Resource":"*"}]}}"#;
const GROUPS: &str =
    "[[items]]\nkind = \"group\"\nname = \"cameras\"\nspec.query = \"type:camera\"\n";

fn ctl(node: &Served, arguments: &[&str]) -> Outcome {
    umbel(&[&["ctl", "--server", &node.server()], arguments].concat())
}

fn done(outcome: Outcome) -> String {
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    outcome.out
}

/// A folder as Windows and others leave it.
fn fleet(folder: &Path) -> String {
    let fleet = folder.join("fleet");
    fs::create_dir_all(fleet.join("more")).unwrap();
    let windows = format!("\u{feff}{}", SITES.replace('\n', "\r\n"));
    let windows = windows.encode_utf16().flat_map(u16::to_le_bytes);
    fs::write(fleet.join("sites.yaml"), windows.collect::<Vec<u8>>()).unwrap();
    fs::write(fleet.join("more/shop.json"), SHOP).unwrap();
    fs::write(fleet.join("groups.toml"), GROUPS).unwrap();
    fs::write(fleet.join("notes.txt"), "none of this").unwrap();
    fleet.display().to_string()
}

#[test]
fn what_apply_refuses_is_refused_by_diff_too() {
    let node = Served::start(ALONE, |_| ());
    let file = node.folder().join("wrong.yaml").display().to_string();
    let wrong = [
        ("user", "password: short"),
        ("user", "password: 123456789012"),
        ("token", "secret: mine"),
        (
            "authority",
            "certificate: >\n    -----BEGIN CERTIFICATE-----\n    AAAA\n    -----END CERTIFICATE-----",
        ),
    ];
    for (kind, spec) in wrong {
        fs::write(&file, format!("kind: {kind}\nname: x\nspec:\n  {spec}\n")).unwrap();
        let member = spec.split(':').next().unwrap();
        for verb in ["diff", "apply"] {
            let refused = ctl(&node, &[verb, "-f", &file]);
            assert_eq!(refused.code, Some(2), "{verb} {spec}: {refused:?}");
            assert!(refused.error.contains(member), "{verb}: {}", refused.error);
        }
    }
}

#[test]
fn a_folder_of_definitions_is_compared_applied_and_changed() {
    let node = Served::start(ALONE, |_| ());
    let fleet = fleet(node.folder());
    let before = ctl(&node, &["diff", "-f", &fleet]);
    assert_eq!(before.code, Some(3), "{before:?}");
    assert!(before.out.contains("site hq (new)\n"), "{}", before.out);
    assert!(before.out.contains("+address: Größe 1\n"), "{}", before.out);
    let applied = done(ctl(&node, &["apply", "-f", &fleet]));
    let lines = "site hq created\npolicy shop created\ngroup cameras created\nrole till created\n";
    assert_eq!(applied, lines);
    assert_eq!(done(ctl(&node, &["diff", "-f", &fleet])), "");
    let again = done(ctl(&node, &["apply", "-f", &fleet]));
    assert_eq!(again, lines.replace("created", "unchanged"));

    let sites = done(ctl(&node, &["get", "sites"]));
    assert!(
        sites.starts_with("NAME  REVISION") && sites.contains("\nhq "),
        "{sites}"
    );
    // What is shown can be changed and applied.
    let site = done(ctl(&node, &["get", "site", "hq"]));
    let file = node.folder().join("hq.yaml").display().to_string();
    fs::write(&file, site.replace("Größe 1", "Größe 2")).unwrap();
    let changed = ctl(&node, &["diff", "-f", &file]);
    assert!(
        changed
            .out
            .contains("-address: Größe 1\n+address: Größe 2\n"),
        "{changed:?}"
    );
    assert_eq!(
        done(ctl(&node, &["apply", "-f", &file])),
        "site hq changed\n"
    );
    let listed = done(ctl(&node, &["get", "groups", "-o", "json"]));
    fs::write(&file, listed).unwrap();
    assert_eq!(
        done(ctl(&node, &["apply", "-f", &file])),
        "group cameras unchanged\n"
    );

    let needed = ctl(&node, &["delete", "policy", "shop"]);
    assert_eq!(needed.code, Some(3), "{needed:?}");
    assert!(needed.error.contains("role `till`"), "{}", needed.error);
    done(ctl(&node, &["delete", "role", "till"]));
    done(ctl(&node, &["delete", "policy", "shop"]));
    assert_eq!(ctl(&node, &["get", "policy", "shop"]).code, Some(3));
}

#[test]
fn what_is_wrong_in_a_file_is_named_and_the_rest_is_applied() {
    let node = Served::start(ALONE, |_| ());
    let file = node.folder().join("x.yaml").display().to_string();
    let text =
        "kind: site\nname: a\nspec: {time_zone: Berlin}\n---\nkind: site\nname: b\nspec: {}\n";
    fs::write(&file, text).unwrap();
    let partly = ctl(&node, &["apply", "-f", &file]);
    assert_eq!(
        (partly.code, partly.out.as_str()),
        (Some(2), "site b created\n")
    );
    let why = "document 1 (site a): unknown time zone";
    let place = ", in /spec/time_zone";
    assert!(
        partly.error.contains(why) && partly.error.contains(place),
        "{}",
        partly.error
    );
    for (text, why) in [
        (
            "kind: sight\nname: a\nspec: {}",
            "document 1, /kind: unknown kind `sight`",
        ),
        (
            "kind: site\nname: a\nspec: {}\n---\nkind: site\nname: a\nspec: {}",
            "`a` is defined in",
        ),
        ("# nothing", "no resource in these files"),
    ] {
        fs::write(&file, text).unwrap();
        let refused = ctl(&node, &["apply", "-f", &file]);
        assert_eq!(refused.code, Some(2), "{refused:?}");
        assert!(refused.error.contains(why), "{}", refused.error);
    }
    assert_eq!(ctl(&node, &["get", "things"]).code, Some(2));
}

#[test]
fn a_list_says_what_the_file_of_a_node_defines_and_what_it_hides() {
    let hash = outcome(
        Command::new(program("umbel")).args(["user", "hash"]),
        "correct-horse",
    );
    let own = format!(
        "[policy]\napp = \"@/app.json\"\n[[user]]\nname = \"till\"\npassword_hash = \"{}\"\n",
        done(hash).trim()
    );
    let node = Served::start(&format!("{ALONE}{own}"), |folder| {
        let spec = SHOP.split_once("\"spec\":").unwrap().1;
        fs::write(folder.join("app.json"), spec.strip_suffix('}').unwrap()).unwrap();
    });
    let file = node.folder().join("x.yaml").display().to_string();
    let text = "kind: user\nname: till\nspec: {}\n---\nkind: user\nname: anna\nspec: {}\n";
    fs::write(&file, text).unwrap();
    done(ctl(&node, &["apply", "-f", &file]));
    let config = node.folder().join("umbel.toml").display().to_string();

    let users = done(ctl(&node, &["get", "users"]));
    let from = |name: &str| -> Vec<&str> {
        let lines = users.lines().map(str::trim_end);
        lines.filter(|line| line.starts_with(name)).collect()
    };
    let (anna, till) = (from("anna "), from("till "));
    assert!(
        anna.len() == 1 && anna[0].ends_with("the catalog"),
        "{users}"
    );
    let hidden = format!("the catalog, hidden by {config} of node 1");
    assert!(till.len() == 2 && till[0].ends_with(&hidden), "{users}");
    assert!(
        till[1].ends_with(&format!("  {config} of node 1")),
        "{users}"
    );

    // What programs read of the catalog is what it was, and can be applied as it is.
    let listed = done(ctl(&node, &["get", "users", "-o", "json"]));
    fs::write(&file, listed).unwrap();
    let again = done(ctl(&node, &["apply", "-f", &file]));
    assert!(again.contains("user till unchanged\n"), "{again}");
    let one = ctl(&node, &["get", "user", "till"]);
    assert!(
        one.error
            .contains("defines the same name and takes precedence there"),
        "{one:?}"
    );
    let missing = ctl(&node, &["get", "policy", "app"]);
    assert_eq!(missing.code, Some(3), "{missing:?}");
    assert!(
        missing.error.contains("node 1 defines it in "),
        "{missing:?}"
    );
}

/// G1: it outlives the process, the disk, and the time when the node was alone.
#[test]
fn definitions_outlive_a_crash_a_restore_and_the_making_of_a_cluster() {
    let mut node = Served::start(ALONE, |_| ());
    let fleet = fleet(node.folder());
    done(ctl(&node, &["apply", "-f", &fleet]));
    let revision = |node: &Served| {
        let site = node.http("GET", "/api/v1/sites/hq", &[], b"").json();
        site["revision"].as_u64().unwrap()
    };
    let at_first = revision(&node);
    rustix::process::kill_process(
        rustix::process::Pid::from_raw(i32::try_from(node.pid()).unwrap()).unwrap(),
        rustix::process::Signal::KILL,
    )
    .unwrap();
    node.ended();
    node.start_again();
    let is_there = |node: &Served| {
        assert_eq!(done(ctl(node, &["diff", "-f", &fleet])), "");
    };
    is_there(&node);

    let backup = node.folder().join("umbel.backup").display().to_string();
    done(umbel(&[
        "backup",
        "--server",
        &node.server(),
        "--out",
        &backup,
    ]));
    node.ask_to_end();
    assert_eq!(node.ended(), Some(0));
    fs::remove_dir_all(node.folder().join("data")).unwrap();
    let file = node.folder().join("umbel.toml");
    let config = file.display().to_string();
    done(umbel(&["restore", "--in", &backup, "--config", &config]));
    node.start_again();
    is_there(&node);
    node.ask_to_end();
    assert_eq!(node.ended(), Some(0));

    let text = fs::read_to_string(&file).unwrap();
    fs::write(
        &file,
        text.replace("[cluster]\n", "[cluster]\nbind = \"127.0.0.1:0\"\n"),
    )
    .unwrap();
    done(umbel(&["cluster", "init", "--config", &config]));
    node.start_again();
    is_there(&node);
    assert_eq!(revision(&node), at_first);
}
