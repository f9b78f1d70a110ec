//! The keywords that apply further schemas to the same value.
//!
//! An unchanged field can select a branch, so these keywords read the whole object. They tolerate a
//! violation that the object already had.

use std::{cmp::Reverse, ptr};

use super::{
    CheckResult, SchemaError, fail, resolve_reference,
    validator::{Instance, STEP_COST, Validator, has_field},
};
use crate::json::{Json, JsonObject, unescape_token};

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
        let described_start = self.described_values.len();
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
            self.described_values.truncate(described_start);
            return self.count_matches(branches, instance);
        }
        result
    }

    fn count_matches(&mut self, branches: &[Json], instance: Instance<'_>) -> CheckResult<usize> {
        let described_start = self.described_values.len();
        let mut errors = Vec::new();
        let mut outcomes = Vec::new();
        for branch in branches {
            let additions_start = self.required_additions;
            let result = self.apply(branch, instance);
            outcomes.push((
                branch,
                result.is_ok(),
                self.required_additions > additions_start,
            ));
            errors.extend(result.err());
        }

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
                .saturating_mul(self.described_values.len() - described_start),
        )?;
        let described = self
            .described_values
            .get(described_start..)
            .unwrap_or_default();
        errors.retain(|error| {
            field_at(instance.value, &error.pointer)
                .is_some_and(|value| !described.contains(&ptr::from_ref(value).addr()))
        });
        if !errors.is_empty() {
            return Err(summarize(errors));
        }

        // Only a removal within its branch may make a valid object incomplete.
        let mut was_valid = false;
        let mut fits_previous_branch = false;
        let mut fills_other_branch = false;
        for (branch, fits, gains_required_field) in outcomes {
            if self.matches(branch, before) {
                was_valid = true;
                fits_previous_branch |= fits;
            } else {
                fills_other_branch |= gains_required_field;
            }
        }
        if was_valid
            && (fills_other_branch
                || !fits_previous_branch
                || self.keeps_fields(before, instance.value))
        {
            return self.count_matches(branches, Instance::new(instance.value));
        }
        Ok(match_count)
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

/// Finds the innermost field on a JSON pointer. An array counts as one value.
fn field_at<'v>(value: &'v Json, pointer: &str) -> Option<&'v Json> {
    let fields = pointer.split('/').skip(1).scan(value, |parent, token| {
        *parent = parent.as_object()?.get(&unescape_token(token))?;
        Some(*parent)
    });
    fields.last()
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
