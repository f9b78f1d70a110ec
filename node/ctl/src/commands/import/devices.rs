//! Copies things and their shadows, one page at a time.

use futures_util::future::join;
use serde_json::Value;
use umbel_core::import::{Action, Failure, Key, SHADOW, THING, Thing, names_in};

use super::{
    GROUP, Import, Outcome, at,
    destination::Planned,
    resources::names_at,
    source::{operation, read_each, skip_unless_fatal},
    state::Entry,
    str_at,
};

impl Import {
    pub(super) async fn import_things(&mut self) -> Outcome {
        let mut page = self
            .next_page(operation("ListThings", "/things?maxResults=250", "things"))
            .await?;
        if self.options.shadows_only {
            Box::pin(self.list_new_things(&page)).await?;
        } else {
            Box::pin(self.copy_things(&page)).await?;
            page.retain(|thing| {
                self.state
                    .dependency(THING, str_at(thing, "/thingName"))
                    .is_ok()
            });
        }

        let shadows = read_each(&page, |thing| self.read_shadows(thing)).await?;
        let mut obsolete = Vec::new();
        for (key, report) in self
            .submit(shadows.into_iter().flatten().flatten().collect())
            .await?
        {
            if key.kind == SHADOW {
                self.count_report(&key, &report)?;
            } else {
                self.add_findings(&key, &report)?;
                obsolete.extend(report.obsolete);
            }
        }
        Box::pin(self.handle_obsolete(obsolete)).await
    }

    async fn list_new_things(&mut self, page: &[Value]) -> Outcome {
        let checks = page.iter().map(|thing| {
            (
                Key::new(THING, str_at(thing, "/thingName")),
                Ok(Action::CheckOrigin),
            )
        });

        for (key, report) in self.submit(checks.collect()).await? {
            self.add_findings(&key, &report)?;
            if report.failure.is_none() && !report.obsolete.contains(&key) {
                self.record_problem(
                    &key,
                    "no import has recorded it: import without --shadows-only",
                )?;
            }
        }
        Ok(())
    }

    async fn copy_things(&mut self, page: &[Value]) -> Outcome {
        let names = names_at(page, "/thingName");
        let memberships = read_each(&names, |name| self.read_memberships(name)).await?;
        let planned = page.iter().zip(memberships).map(|(thing, groups)| {
            let action = groups.and_then(|groups| self.plan_thing(thing, groups));
            (Key::new(THING, str_at(thing, "/thingName")), action)
        });
        let planned = planned.collect();

        for (key, report) in self.submit(planned).await? {
            let policies = names_in(&report.fields, GROUP)
                .flat_map(|(group, _)| self.state.group_policies(GROUP, group))
                .cloned()
                .collect();
            self.record(key, report, Entry::Member { policies })?;
        }
        Ok(())
    }

    async fn read_memberships(&self, thing: &str) -> Outcome<Vec<String>> {
        if self.state.all(GROUP).next().is_none() {
            return Ok(Vec::new());
        }
        let list = operation(
            "ListThingGroupsForThing",
            "/things/{}/thing-groups",
            "thingGroups",
        );
        Ok(names_at(
            &self.source.list_all(list, &[thing]).await?,
            "/groupName",
        ))
    }

    fn plan_thing(&self, thing: &Value, memberships: Vec<String>) -> Result<Action, Failure> {
        let mut groups = Vec::new();
        for group in memberships {
            if matches!(self.state.dependency(GROUP, &group)?, Entry::Member { .. }) {
                groups.push(group);
            }
        }

        let attributes = serde_json::from_value::<Option<_>>(at(thing, "/attributes").clone());
        Ok(Action::Thing(Thing {
            type_name: thing_type(thing),
            attributes: attributes
                .map_err(|error| Failure::Skipped(error.to_string()))?
                .unwrap_or_default(),
            groups,
        }))
    }

    /// Plans each shadow of a thing, and the search for deleted ones. An unreadable shadow is not deleted.
    async fn read_shadows(&self, thing: &Value) -> Outcome<Vec<Planned>> {
        let name = str_at(thing, "/thingName");
        let list = operation(
            "ListNamedShadowsForThing",
            "/api/things/shadow/ListNamedShadowsForThing/{}?pageSize=100",
            "results",
        );
        let (shadow_names, classic_shadow) = join(
            Box::pin(self.source.list_all(list, &[name])),
            Box::pin(self.source.shadow(name)),
        )
        .await;

        let shadow_names = skip_unless_fatal(shadow_names)?;
        let mut documents = Vec::new();
        for shadow in shadow_names.iter().flatten() {
            let path = format!("{name}/{}", str_at(shadow, ""));
            let document = skip_unless_fatal(self.source.shadow(&path).await)?;
            documents.push((path, document));
        }
        documents.push((name.to_owned(), skip_unless_fatal(classic_shadow)?));

        let mut planned = Vec::new();
        let mut shadow_paths = Vec::new();
        for (path, document) in documents {
            if let Some(document) = document.transpose() {
                let action = document.map(|document| Action::Shadow {
                    document,
                    thing_type: thing_type(thing),
                });
                planned.push((Key::new(SHADOW, &path), action));
                shadow_paths.push(path);
            }
        }

        planned.push((
            Key::new(THING, name),
            shadow_names.map(|_| Action::CompareShadows(shadow_paths)),
        ));
        Ok(planned)
    }
}

fn thing_type(thing: &Value) -> Option<String> {
    at(thing, "/thingTypeName").as_str().map(str::to_owned)
}
