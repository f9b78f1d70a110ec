//! Devices that are deleted or replaced during a rollout.

use super::*;

#[test]
fn a_new_device_inherits_a_waiting_execution_only_if_it_is_a_target() {
    for (site, expected) in [("hq", Status::Queued), ("lab", Status::Skipped)] {
        let mut world = Fixture::new();
        let register = |world: &mut Fixture, site: &str| {
            let mut record = DeviceRecord::new(Kind::Device, world.defined.now);
            record.attributes.site = Some(site.to_owned());
            world.rows.record = Some(record);
        };
        register(&mut world, "hq");
        let spec = json!({"targets": {"query": "site:hq"}});
        world.defined.put("r", &spec).unwrap();
        world.advance(Duration::ZERO);
        world.advance(MINUTE);
        assert_eq!(world.first().0, Status::Waiting);
        register(&mut world, site);
        world.release("r");
        assert_eq!(world.first().0, expected, "{site}");
    }
}

#[test]
fn a_rollback_skips_a_deleted_device() {
    let mut world = Fixture::new();
    world.rows.record.as_mut().unwrap().attributes.site = Some("hq".to_owned());
    world.start("r", &json!({"action": {"edit": {"site": "hq"}}}));
    assert_eq!(world.first().0, Status::Succeeded);
    world.rows.record = None;
    world.defined.control(RolloutOperation::RollBack).unwrap();
    world.advance(Duration::ZERO);
    assert_eq!(world.first().0, Status::Skipped);
}
