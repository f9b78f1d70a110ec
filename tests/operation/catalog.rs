//! Applying catalog resources from files, and their durability.

use std::{fs, path::Path, process::Command};

use umbel_tests::{ConfiguredNode, Outcome, outcome, program, umbel};

const SINGLE_NODE_CONFIG: &str = "[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"client-id\"\n\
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

fn ctl(node: &ConfiguredNode, arguments: &[&str]) -> Outcome {
    umbel(&[&["ctl", "--server", &node.server()], arguments].concat())
}

fn expect_success(outcome: Outcome) -> String {
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    outcome.out
}

/// Writes a directory of definitions in mixed formats, including UTF-16 with CRLF.
fn write_definitions(folder: &Path) -> String {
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
fn diff_rejects_the_same_input_as_apply() {
    let node = ConfiguredNode::start(SINGLE_NODE_CONFIG, |_| ());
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
    let node = ConfiguredNode::start(SINGLE_NODE_CONFIG, |_| ());
    let definitions_dir = write_definitions(node.folder());
    let before = ctl(&node, &["diff", "-f", &definitions_dir]);
    assert_eq!(before.code, Some(3), "{before:?}");
    assert!(before.out.contains("site hq (new)\n"), "{}", before.out);
    assert!(before.out.contains("+address: Größe 1\n"), "{}", before.out);
    let applied = expect_success(ctl(&node, &["apply", "-f", &definitions_dir]));
    let lines = "site hq created\npolicy shop created\ngroup cameras created\nrole till created\n";
    assert_eq!(applied, lines);
    assert_eq!(
        expect_success(ctl(&node, &["diff", "-f", &definitions_dir])),
        ""
    );
    let reapplied = expect_success(ctl(&node, &["apply", "-f", &definitions_dir]));
    assert_eq!(reapplied, lines.replace("created", "unchanged"));

    let sites = expect_success(ctl(&node, &["get", "sites"]));
    assert!(
        sites.starts_with("NAME  REVISION") && sites.contains("\nhq "),
        "{sites}"
    );
    // The output of `get` can be edited and applied.
    let site = expect_success(ctl(&node, &["get", "site", "hq"]));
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
        expect_success(ctl(&node, &["apply", "-f", &file])),
        "site hq changed\n"
    );
    let listed = expect_success(ctl(&node, &["get", "groups", "-o", "json"]));
    fs::write(&file, listed).unwrap();
    assert_eq!(
        expect_success(ctl(&node, &["apply", "-f", &file])),
        "group cameras unchanged\n"
    );

    let in_use = ctl(&node, &["delete", "policy", "shop"]);
    assert_eq!(in_use.code, Some(3), "{in_use:?}");
    assert!(in_use.error.contains("role `till`"), "{}", in_use.error);
    expect_success(ctl(&node, &["delete", "role", "till"]));
    expect_success(ctl(&node, &["delete", "policy", "shop"]));
    assert_eq!(ctl(&node, &["get", "policy", "shop"]).code, Some(3));
}

#[test]
fn invalid_resources_are_reported_and_the_rest_are_applied() {
    let node = ConfiguredNode::start(SINGLE_NODE_CONFIG, |_| ());
    let file = node.folder().join("x.yaml").display().to_string();
    let text =
        "kind: site\nname: a\nspec: {time_zone: Berlin}\n---\nkind: site\nname: b\nspec: {}\n";
    fs::write(&file, text).unwrap();

    let partial = ctl(&node, &["apply", "-f", &file]);
    assert_eq!(
        (partial.code, partial.out.as_str()),
        (Some(2), "site b created\n")
    );
    let expected = "document 1 (site a): unknown time zone";
    let location = ", in /spec/time_zone";
    assert!(
        partial.error.contains(expected) && partial.error.contains(location),
        "{}",
        partial.error
    );

    for (text, expected) in [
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
        assert!(refused.error.contains(expected), "{}", refused.error);
    }
    assert_eq!(ctl(&node, &["get", "things"]).code, Some(2));
}

#[test]
fn a_list_shows_config_file_definitions_and_the_resources_they_override() {
    let hash = outcome(
        Command::new(program("umbel")).args(["user", "hash"]),
        "correct-horse",
    );
    let extra_config = format!(
        "[policy]\napp = \"@/app.json\"\n[[user]]\nname = \"till\"\npassword_hash = \"{}\"\n",
        expect_success(hash).trim()
    );
    let node = ConfiguredNode::start(&format!("{SINGLE_NODE_CONFIG}{extra_config}"), |folder| {
        let spec = SHOP.split_once("\"spec\":").unwrap().1;
        fs::write(folder.join("app.json"), spec.strip_suffix('}').unwrap()).unwrap();
    });
    let file = node.folder().join("x.yaml").display().to_string();
    let text = "kind: user\nname: till\nspec: {}\n---\nkind: user\nname: anna\nspec: {}\n";
    fs::write(&file, text).unwrap();
    expect_success(ctl(&node, &["apply", "-f", &file]));
    let config = node.folder().join("umbel.toml").display().to_string();

    let users = expect_success(ctl(&node, &["get", "users"]));
    let rows_of = |name: &str| -> Vec<&str> {
        let lines = users.lines().map(str::trim_end);
        lines.filter(|line| line.starts_with(name)).collect()
    };
    let (anna, till) = (rows_of("anna "), rows_of("till "));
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

    // The JSON output is unaffected and can be applied as is.
    let listed = expect_success(ctl(&node, &["get", "users", "-o", "json"]));
    fs::write(&file, listed).unwrap();
    let reapplied = expect_success(ctl(&node, &["apply", "-f", &file]));
    assert!(reapplied.contains("user till unchanged\n"), "{reapplied}");
    let single_user = ctl(&node, &["get", "user", "till"]);
    assert!(
        single_user
            .error
            .contains("defines the same name and takes precedence there"),
        "{single_user:?}"
    );
    let missing = ctl(&node, &["get", "policy", "app"]);
    assert_eq!(missing.code, Some(3), "{missing:?}");
    assert!(
        missing.error.contains("node 1 defines it in "),
        "{missing:?}"
    );
}

/// G1: definitions survive a crash, a restore and the conversion to a cluster.
#[test]
fn definitions_survive_a_crash_a_restore_and_cluster_init() {
    let mut node = ConfiguredNode::start(SINGLE_NODE_CONFIG, |_| ());
    let definitions_dir = write_definitions(node.folder());
    expect_success(ctl(&node, &["apply", "-f", &definitions_dir]));
    let revision = |node: &ConfiguredNode| {
        let site = node.http("GET", "/api/v1/sites/hq", &[], b"").json();
        site["revision"].as_u64().unwrap()
    };
    let first_revision = revision(&node);
    rustix::process::kill_process(
        rustix::process::Pid::from_raw(i32::try_from(node.pid()).unwrap()).unwrap(),
        rustix::process::Signal::KILL,
    )
    .unwrap();
    node.wait_for_exit();
    node.start_again();
    let assert_no_diff = |node: &ConfiguredNode| {
        assert_eq!(
            expect_success(ctl(node, &["diff", "-f", &definitions_dir])),
            ""
        );
    };
    assert_no_diff(&node);

    let backup = node.folder().join("umbel.backup").display().to_string();
    expect_success(umbel(&[
        "backup",
        "--server",
        &node.server(),
        "--out",
        &backup,
    ]));
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));
    fs::remove_dir_all(node.folder().join("data")).unwrap();
    let file = node.folder().join("umbel.toml");
    let config = file.display().to_string();
    expect_success(umbel(&["restore", "--in", &backup, "--config", &config]));
    node.start_again();
    assert_no_diff(&node);
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));

    let text = fs::read_to_string(&file).unwrap();
    fs::write(
        &file,
        text.replace("[cluster]\n", "[cluster]\nbind = \"127.0.0.1:0\"\n"),
    )
    .unwrap();
    expect_success(umbel(&["cluster", "init", "--config", &config]));
    node.start_again();
    assert_no_diff(&node);
    assert_eq!(revision(&node), first_revision);
}
