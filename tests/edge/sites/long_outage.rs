//! A site with a thousand devices that is disconnected for a month.

use std::thread;

use serde_json::{Value, json};
use umbel_tests::Cluster;

use super::{SiteFixture, get, link, plan, shadow, wait_for_ca, write};

const DEVICES: usize = 1_000;
const DAY: i64 = 86_400;

/// Runs `work` for each device in parallel, so that requests share commits.
fn for_each_device(work: impl Fn(usize, &str) + Sync) {
    const THREADS: usize = 16;
    thread::scope(|scope| {
        for first in 0..THREADS {
            let work = &work;
            scope.spawn(move || {
                (first..DEVICES)
                    .step_by(THREADS)
                    .for_each(|n| work(n, &format!("lamp-{n}")));
            });
        }
    });
}

#[test]
#[ignore = "slow, system: needs libfaketime"]
fn a_thousand_devices_converge_after_a_month_offline_and_only_changes_are_sent() {
    let mut clusters = [(); 2].map(|()| Cluster::with(plan(1)));
    let clocks = clusters.each_mut().map(|side| {
        let node = side.node_mut(0);
        wait_for_ca(node);
        node.kill();
        let clock = node.fake_clock();
        node.start();
        clock
    });
    let [cloud, site] = clusters;
    let pair = SiteFixture::new(cloud, site);
    let (site, cloud) = (pair.site(), pair.cloud());
    for_each_device(|n, device| {
        write(
            site,
            "PUT",
            &format!("devices/{device}"),
            &json!({"type": "lamp"}),
        );
        write(
            site,
            "PATCH",
            &shadow(device),
            &json!({"reported": {"n": n, "day": 0}}),
        );
    });
    pair.join("--every 1d");
    pair.sync();
    let (before, initial_bytes) = (link(site), pair.line.bytes());

    pair.line.cut();
    for day in (3..=30).step_by(3) {
        // The site's clock gains a minute a day.
        clocks[0].set(day * DAY).unwrap();
        clocks[1].set(day * (DAY + 60)).unwrap();
        for n in 0..20 {
            write(
                site,
                "PATCH",
                &shadow(&format!("lamp-{n}")),
                &json!({"reported": {"day": day}}),
            );
            cloud.update_with_retry(&format!("lamp-{}", 100 + n), &json!({"day": day}));
        }
    }
    assert_eq!(
        [
            &link(site)["to_send"],
            &link(cloud)["to_send"],
            &link(cloud)["state"]
        ],
        [&json!(20), &json!(20), &json!("silent")]
    );
    let bytes_before = pair.line.bytes();
    pair.line.restore();
    pair.sync();

    let growth_of =
        |counter: &str| link(site)[counter].as_u64().unwrap() - before[counter].as_u64().unwrap();
    assert_eq!((growth_of("sent"), growth_of("received")), (20, 20));
    let bytes = pair.line.bytes() - bytes_before;
    assert!(
        bytes * 5 < initial_bytes,
        "{bytes} bytes after a month, {initial_bytes} for all"
    );
    for_each_device(|n, device| {
        let state = pair.shadow(device);
        assert_eq!(
            state["reported"],
            json!({"n": n, "day": if n < 20 { 30 } else { 0 }})
        );
        assert_eq!(
            state["desired"]["day"],
            if (100..120).contains(&n) {
                json!(30)
            } else {
                Value::Null
            }
        );
    });
    assert_eq!(get(cloud, "devices/count?q=site:hq")["count"], DEVICES);
    assert_eq!(pair.conflicts(""), Vec::<Value>::new());
    umbel_tests::eventually("both sides report the clock offset", || {
        let is_logged = [site, cloud]
            .iter()
            .all(|side| side.log().contains("clocks of site and cloud differ"));
        (is_logged && cloud.metric("umbel_site_clock_offset_seconds", "hq") > 60.0).then_some(())
    });
}
