//! Node crashes during an exchange, and restores of the site or the cloud from a backup.

use serde_json::{Value, json};
use umbel_tests::{Cluster, Member, eventually};

use super::{SiteFixture, get, plan, shell_ok, write};

const DEVICES: usize = 60;

fn device(n: usize) -> String {
    format!("lamp-{n}")
}

#[test]
#[ignore = "slow"]
fn nothing_is_lost_when_either_end_is_killed_in_the_middle_of_an_exchange() {
    let mut pair = SiteFixture::new(Cluster::with(plan(3)), Cluster::with(plan(1)));
    pair.join("--every 1s");
    // A join returns even if its exchange fails. Until the cloud's shards track the link, their
    // writes have timestamps of whole seconds.
    pair.sync();
    pair.line.cut();
    let filler = "x".repeat(4_000);
    for n in 0..DEVICES {
        for (end, node) in [("site", pair.site()), ("cloud", pair.cloud())] {
            write(
                node,
                "PUT",
                &format!("devices/{}", device(n)),
                &json!({"site": "hq"}),
            );
            node.update_with_retry(&device(n), &json!({ end: filler, "both": end }));
        }
    }
    // The owner of the first shard drives the link. Each cut hits a different offset in a request
    // or response.
    let driver = eventually("the first shard has an owner", || {
        pair.cloud.shards(0)?.first()?["owner"].as_u64()
    });
    let driver = pair.cloud.index_of(driver);
    for (bytes, is_site) in [(60_000, true), (190_000, false), (130_000, true)] {
        pair.line.restore_for(bytes);
        eventually("the proxy cuts the connection", || {
            drop(
                pair.site()
                    .http("POST", "/api/v1/sites/hq/link/sync", &[], b""),
            );
            pair.line.is_cut().then_some(())
        });
        if is_site {
            pair.site.node_mut(0).kill();
            pair.site.node_mut(0).start();
        } else {
            pair.cloud.node_mut(driver).kill();
        }
    }
    pair.line.restore();
    pair.sync();
    for n in 0..DEVICES {
        assert_eq!(
            pair.shadow(&device(n))["desired"],
            json!({"site": filler, "cloud": filler, "both": "cloud"})
        );
        let lost = pair.conflicts(&format!("device={}", device(n)));
        assert!(
            lost.contains(&json!([
                "shadow",
                "/desired/both",
                "later",
                "cloud",
                "site"
            ])),
            "{lost:?}"
        );
    }
}

/// Backs up the node and returns a closure that restores the backup.
fn back_up(node: &Member) -> impl FnOnce(&mut Member) + use<> {
    let passphrase = "--passphrase-file passphrase";
    shell_ok(
        node,
        &format!(
            "echo long enough for this > passphrase; umbel backup --out all.backup {passphrase}"
        ),
    );
    move |node| {
        node.kill();
        node.wipe();
        shell_ok(
            node,
            &format!(
                "umbel restore --config {} --in all.backup {passphrase}",
                node.config()
            ),
        );
        node.start();
    }
}

#[test]
fn a_restore_of_the_cloud_undoes_a_move_and_keeps_the_device() {
    let mut pair = SiteFixture::start();
    pair.join("");
    let moves = [("to-site", json!("depot")), ("to-cloud", Value::Null)];
    for (device, _) in &moves {
        let path = format!("devices/{device}");
        write(pair.cloud(), "PUT", &path, &json!({"site": "hq"}));
        pair.cloud().update_with_retry(device, &json!({"n": 1}));
    }
    pair.sync();
    let restore = back_up(pair.cloud());
    for (device, site) in &moves {
        let path = format!("devices/{device}");
        write(pair.cloud(), "PATCH", &path, &json!({"site": site}));
    }
    pair.sync();

    restore(pair.cloud.node_mut(0));
    pair.follow_cloud();
    pair.sync();
    for (device, _) in &moves {
        let path = format!("devices/{device}");
        assert_eq!(pair.both(&path, |record| record["site"].clone()), "hq");
        assert_eq!(pair.shadow(device)["desired"], json!({"n": 1}));
    }
}

#[test]
fn a_side_restored_from_a_backup_catches_up_from_the_other() {
    let mut pair = SiteFixture::start();
    pair.join("");
    for (side, other_side) in [("cloud", "site"), ("site", "cloud")] {
        let name = |prefix: &str| format!("{prefix}-{side}");
        let node = if side == "site" {
            pair.site()
        } else {
            pair.cloud()
        };
        for prefix in ["kept", "gone"] {
            write(
                node,
                "PUT",
                &format!("devices/{}", name(prefix)),
                &json!({"site": "hq"}),
            );
        }
        node.update_with_retry(&name("kept"), &json!({"n": 1}));
        pair.sync();
        let restore = back_up(node);
        node.update_with_retry(&name("kept"), &json!({"n": 2}));
        write(
            node,
            "DELETE",
            &format!("devices/{}", name("gone")),
            &Value::Null,
        );
        write(
            pair.site(),
            "POST",
            &format!("devices/{}/events", name("kept")),
            &json!({"events": [{"id": "e"}]}),
        );
        pair.sync();

        restore(
            if side == "site" {
                &mut pair.site
            } else {
                &mut pair.cloud
            }
            .node_mut(0),
        );
        pair.follow_cloud();
        let node = if side == "site" {
            pair.site()
        } else {
            pair.cloud()
        };
        node.update_with_retry(&name("kept"), &json!({"after": true}));
        pair.sync();
        assert_eq!(
            pair.shadow(&name("kept"))["desired"],
            json!({"n": 2, "after": true}),
            "restored from the {other_side}"
        );
        assert_eq!(
            pair.both(&format!("devices/{}", name("gone")), |one| one),
            Value::Null
        );
        assert_eq!(
            get(pair.cloud(), &format!("devices/{}/events/e", name("kept")))["id"],
            "e"
        );
    }
}
