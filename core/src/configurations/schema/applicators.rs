//! The keywords that apply further schemas to the same value.
//!
//! An unchanged field can select a branch, so these keywords read the whole object. They tolerate a
//! violation that the object already had.

use std::cmp::Reverse;

use super::{
    CheckResult, SchemaError, fail, resolve_reference,
    validator::{Instance, STEP_COST, Validator, has_field},
};
use crate::json::{Json, JsonObject};

/// The reasons that the error of `anyOf` or `oneOf` lists.
const REASONS_MAX: usize = 4;
const DETAIL_CHARACTERS_MAX: usize = 300;

impl Validator<'_> {
    pub(super) fn apply_reference(
        &mut self,
        reference: &str,
        instance: Instance<'_>,
    ) -> CheckResult {
        self.charge(16 * reference.len())?;
        let target = resolve_reference(self.root, reference)
            .ok_or_else(|| SchemaError::new("`$ref` has no target"))?;
        self.apply(target, instance)
    }

    /// Up to draft 7, `$ref` replaces the keywords beside it.
    pub(super) fn ignores_reference_siblings(&self) -> bool {
        let dialect = self
            .root
            .as_object()
            .and_then(|root| root.get("$schema")?.as_str());
        dialect.is_some_and(|uri| {
            uri.starts_with("http://json-schema.org/draft-0")
                || uri.starts_with("https://json-schema.org/draft-0")
        })
    }

    pub(super) fn check_applicators(
        &mut self,
        schema: &JsonObject,
        instance: Instance<'_>,
    ) -> CheckResult {
        for (keyword, argument) in schema.iter() {
            match (keyword.as_ref(), argument) {
                ("$ref", Json::Text(reference)) => self.apply_reference(reference, instance)?,
                ("allOf", Json::Array(branches)) => {
                    branches
                        .iter()
                        .try_for_each(|branch| self.apply(branch, instance))?;
                },
                ("anyOf", Json::Array(branches)) => {
                    self.any_of(branches, instance)?;
                },
                ("oneOf", Json::Array(branches)) => self.one_of(branches, instance)?,
                ("not", _) if is_new_violation(instance, |value| self.matches(argument, value)) => {
                    return fail("must not match the schema in `not`");
                },
                ("if", _) => self.check_conditional(schema, argument, instance)?,
                (
                    "dependencies" | "dependentRequired" | "dependentSchemas",
                    Json::Object(by_field),
                ) => {
                    self.check_dependencies(by_field, instance)?;
                },
                _ => {},
            }
        }
        Ok(())
    }

    /// Returns the number of matching branches.
    fn any_of(&mut self, branches: &[Json], instance: Instance<'_>) -> CheckResult<usize> {
        let full_instance = Instance {
            skips_unchanged: false,
            ..instance
        };
        let evaluated_start = self.evaluated_fields.len();
        let result = self.count_matches(branches, full_instance);

        if result.is_err()
            && instance.skips_unchanged
            && let Some(value) = instance.before
            && self
                .count_matches(
                    branches,
                    Instance {
                        value,
                        ..full_instance
                    },
                )
                .is_err()
        {
            self.evaluated_fields.truncate(evaluated_start);
            return self.count_matches(branches, instance);
        }
        result
    }

    fn count_matches(&mut self, branches: &[Json], instance: Instance<'_>) -> CheckResult<usize> {
        let evaluated_start = self.evaluated_fields.len();
        let mut errors = self.branch_errors(branches, instance);
        let match_count = branches.len() - errors.len();
        if match_count == 0 {
            return Err(summarize(errors));
        }

        let Some(before) = instance.before else {
            return Ok(match_count);
        };
        if self.matches_any(branches, instance.value) {
            return Ok(match_count);
        }

        // The matching branches lack required fields, so they excuse only the fields that they describe.
        self.charge(
            errors
                .len()
                .saturating_mul(self.evaluated_fields.len() - evaluated_start),
        )?;
        errors.retain(|error| {
            error.pointer.split('/').nth(1).is_some_and(|segment| {
                let field = segment.replace("~1", "/").replace("~0", "~");
                !self
                    .evaluated_fields
                    .iter()
                    .skip(evaluated_start)
                    .any(|name| **name == *field)
            })
        });

        // Only a removal within its branch may make a valid object incomplete.
        if errors.is_empty()
            && self.matches_any(branches, before)
            && (self.keeps_fields(before, instance.value)
                || self.switches_branch(branches, before, instance))
        {
            errors = self.branch_errors(branches, Instance::new(instance.value));
        }
        if errors.is_empty() {
            Ok(match_count)
        } else {
            Err(summarize(errors))
        }
    }

    fn matches_any(&mut self, branches: &[Json], value: &Json) -> bool {
        branches.iter().any(|branch| self.matches(branch, value))
    }

    fn keeps_fields(&mut self, before: &Json, value: &Json) -> bool {
        let (Json::Object(previous), Json::Object(fields)) = (before, value) else {
            return *value != Json::Null;
        };
        previous.iter().all(|(name, old)| {
            self.charge(STEP_COST + name.len()).is_ok()
                && fields
                    .get(name)
                    .is_some_and(|new| self.keeps_fields(old, new))
        })
    }

    /// Whether the update contradicts the previous branch, or starts to fill another one.
    fn switches_branch(
        &mut self,
        branches: &[Json],
        before: &Json,
        instance: Instance<'_>,
    ) -> bool {
        let mut fits_previous_branch = false;
        for branch in branches {
            if self.apply_isolated(branch, instance).is_err() {
                continue;
            }
            if self.matches(branch, before) {
                fits_previous_branch = true;
            } else if self.adds_required_field(branch, before, instance.value) {
                return true;
            }
        }
        !fits_previous_branch
    }

    /// Follows `$ref` and `allOf`. The work limit ends a cycle.
    fn adds_required_field(&mut self, branch: &Json, before: &Json, value: &Json) -> bool {
        let root = self.root;
        let mut pending = vec![branch];
        while let Some(schema) = pending.pop() {
            let keyword = |name| schema.as_object()?.get(name);
            let required = keyword("required").map_or(&[][..], Json::one_or_more);
            let parts = keyword("allOf").map_or(&[][..], Json::one_or_more);
            let reference = keyword("$ref").and_then(Json::as_str).unwrap_or_default();

            let steps = 1 + required.len() + parts.len() + reference.len();
            let is_added = |name| has_field(value, name) && !has_field(before, name);
            if self.charge(STEP_COST * steps).is_err()
                || required.iter().filter_map(Json::as_str).any(is_added)
            {
                return true;
            }
            pending.extend(parts.iter().chain(resolve_reference(root, reference)));
        }
        false
    }

    fn branch_errors(&mut self, branches: &[Json], instance: Instance<'_>) -> Vec<SchemaError> {
        branches
            .iter()
            .filter_map(|branch| self.apply(branch, instance).err())
            .collect()
    }

    fn one_of(&mut self, branches: &[Json], instance: Instance<'_>) -> CheckResult {
        // The second count includes `required`, which often distinguishes the branches.
        if self.any_of(branches, instance)? > 1
            && is_new_violation(instance, |value| {
                branches
                    .iter()
                    .filter(|branch| self.matches(branch, value))
                    .count()
                    > 1
            })
        {
            return fail("must match only one schema in `oneOf`");
        }
        Ok(())
    }

    fn check_conditional(
        &mut self,
        schema: &JsonObject,
        condition: &Json,
        mut instance: Instance<'_>,
    ) -> CheckResult {
        let is_met = self.apply(condition, Instance::new(instance.value)).is_ok();
        let Some(branch) = schema.get(if is_met { "then" } else { "else" }) else {
            return Ok(());
        };
        instance.skips_unchanged &= instance
            .before
            .is_some_and(|before| self.matches(condition, before) == is_met);
        self.apply(branch, instance)
    }

    fn check_dependencies(
        &mut self,
        dependencies: &JsonObject,
        instance: Instance<'_>,
    ) -> CheckResult {
        for (name, dependency) in dependencies.iter() {
            self.charge(STEP_COST + name.len())?;
            if !has_field(instance.value, name) {
                continue;
            }

            if matches!(dependency, Json::Array(_)) {
                self.check_required(dependency, instance)?;
            } else {
                let skips_unchanged =
                    instance.skips_unchanged && instance.previous_field(name).is_some();
                self.apply(
                    dependency,
                    Instance {
                        skips_unchanged,
                        ..instance
                    },
                )?;
            }
        }
        Ok(())
    }
}

fn is_new_violation(instance: Instance<'_>, mut violates: impl FnMut(&Json) -> bool) -> bool {
    let old_data = instance.before.filter(|before| {
        instance.skips_unchanged && before.as_object().is_some_and(|fields| !fields.is_empty())
    });
    violates(instance.value) && !old_data.is_some_and(violates)
}

/// Keeps the deepest errors, because their branches came closest to the value.
fn summarize(mut errors: Vec<SchemaError>) -> SchemaError {
    let depth = |error: &SchemaError| error.pointer.matches('/').count();
    errors.sort_by_cached_key(|error| Reverse(depth(error)));
    errors.dedup();

    let mut errors = errors.into_iter().take(REASONS_MAX);
    let mut summary = errors
        .next()
        .unwrap_or_else(|| SchemaError::new("matches no schema"));
    let max_depth = depth(&summary);

    // In a tagged union, the intended branch lacks a field while the others reject the tag.
    for error in
        errors.filter(|error| depth(error) == max_depth || error.detail.ends_with("` is missing"))
    {
        summary.detail.push_str(", or ");
        if error.pointer != summary.pointer && !error.pointer.is_empty() {
            summary
                .detail
                .extend(["`", error.pointer.trim_start_matches('/'), "` "]);
        }
        summary.detail.push_str(&error.detail);
    }

    summary.detail = summary.detail.chars().take(DETAIL_CHARACTERS_MAX).collect();
    summary
}
