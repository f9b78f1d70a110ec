//! Walks a value and its schema within a work limit.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ptr,
    sync::Arc,
};

use super::{CheckResult, SchemaError, assertions::check_count, fail, syntax::compile_pattern};
use crate::{
    json::{Json, JsonObject, truncate_for_display},
    rules::Regex,
};

/// In the work units of rules: one unit copies one byte.
const WORK_MAX: usize = 64 << 20;
pub(super) const STEP_COST: usize = 64;
/// Protects the stack. Only references can reach it.
const DEPTH_MAX: usize = 128;
const TOO_COSTLY: &str = "the validation needs too many steps: simplify the schema or the value";

/// How much of an object a value holds. Only a complete object must have its required fields.
#[derive(Clone, Copy)]
pub(super) enum Extent<'v> {
    Complete,
    /// The values that an update sets.
    Update,
    /// A device's state, with the values that an update has set in it. Its other fields may be
    /// unknown to the schema, because a device reports more than can be set.
    State(Option<&'v Json>),
}

#[derive(Clone, Copy)]
pub(super) struct Instance<'v> {
    pub(super) value: &'v Json,
    pub(super) extent: Extent<'v>,
}

impl<'v> Instance<'v> {
    pub(super) const fn new(value: &'v Json) -> Self {
        Self::with_extent(value, Extent::Complete)
    }

    /// Only an object can be partial, because an update replaces any other value.
    pub(super) const fn with_extent(value: &'v Json, extent: Extent<'v>) -> Self {
        let extent = if matches!(value, Json::Object(_)) {
            extent
        } else {
            Extent::Complete
        };
        Self { value, extent }
    }

    pub(super) const fn is_complete(self) -> bool {
        matches!(self.extent, Extent::Complete)
    }

    fn extent_of_field(self, name: &str) -> Extent<'v> {
        match self.extent {
            Extent::State(update) => {
                Extent::State(update.and_then(|update| update.as_object()?.get(name)))
            },
            Extent::Complete | Extent::Update => self.extent,
        }
    }
}

/// All validations of one validator share its work limit. The schema must have passed [`super::check`].
pub(crate) struct Validator<'s> {
    pub(super) root: &'s Json,
    /// Stays 0 after a limit is reached, so that `not` or `anyOf` cannot turn that into a success.
    remaining_budget: usize,
    depth: usize,
    patterns: BTreeMap<Arc<str>, Regex>,
    /// A stack of the fields that matching schemas have covered, for `unevaluatedProperties`.
    pub(super) evaluated_fields: Vec<Arc<str>>,
    /// Like `evaluated_fields`, but at any depth. The address of its value identifies a field.
    pub(super) described_values: Vec<usize>,
    /// A keyword has related the fields of an object to each other.
    pub(super) relates_fields: bool,
}

impl<'s> Validator<'s> {
    pub(crate) const fn new(root: &'s Json) -> Self {
        Self {
            root,
            remaining_budget: WORK_MAX,
            depth: 0,
            patterns: BTreeMap::new(),
            evaluated_fields: Vec::new(),
            described_values: Vec::new(),
            relates_fields: false,
        }
    }

    /// Validates a complete value. A null field counts as missing.
    pub(crate) fn validate(&mut self, value: &Json) -> CheckResult {
        self.validate_instance(Instance::new(value))
    }

    pub(super) fn validate_instance(&mut self, instance: Instance<'_>) -> CheckResult {
        self.described_values.clear();
        let result = self.apply_isolated(self.root, instance);
        self.charge(0)?;
        result
    }

    pub(super) fn charge(&mut self, cost: usize) -> CheckResult {
        self.remaining_budget = self.remaining_budget.saturating_sub(cost);
        if self.remaining_budget == 0 {
            return fail(TOO_COSTLY);
        }
        Ok(())
    }

    /// Like [`Self::apply`], but marks no field as evaluated.
    fn apply_isolated(&mut self, schema: &Json, instance: Instance<'_>) -> CheckResult {
        let evaluated_start = self.evaluated_fields.len();
        let result = self.apply(schema, instance);
        self.evaluated_fields.truncate(evaluated_start);
        result
    }

    pub(super) fn matches(&mut self, schema: &Json, value: &Json) -> bool {
        let described_start = self.described_values.len();
        let result = self.apply_isolated(schema, Instance::new(value));
        self.described_values.truncate(described_start);
        result.is_ok()
    }

    pub(super) fn apply(&mut self, schema: &Json, instance: Instance<'_>) -> CheckResult {
        self.charge(if self.depth < DEPTH_MAX {
            4 * STEP_COST
        } else {
            WORK_MAX
        })?;
        if *schema == Json::Bool(false) {
            return fail("the schema allows no value here");
        }
        let Json::Object(schema) = schema else {
            return Ok(());
        };

        let evaluated_start = self.evaluated_fields.len();
        let described_start = self.described_values.len();
        self.depth += 1;
        let result = if let Some(Json::Text(reference)) = schema.get("$ref")
            && self.ignores_reference_siblings()
        {
            self.apply_reference(reference, instance)
        } else {
            self.check_assertions(schema, instance.value)
                .and_then(|()| self.check_applicators(schema, instance))
                .and_then(|()| self.check_items(schema, instance.value))
                .and_then(|()| self.check_fields(schema, instance, evaluated_start))
        };
        self.depth -= 1;
        if result.is_err() {
            self.described_values.truncate(described_start);
            self.evaluated_fields.truncate(evaluated_start);
        }
        result
    }

    /// `evaluated_start` is the length of `evaluated` before this schema.
    fn check_fields(
        &mut self,
        schema: &JsonObject,
        instance: Instance<'_>,
        evaluated_start: usize,
    ) -> CheckResult {
        let Json::Object(fields) = instance.value else {
            return Ok(());
        };

        let non_null_fields = || fields.iter().filter(|(_, value)| **value != Json::Null);
        self.charge(fields.iter().map(|(name, _)| STEP_COST + name.len()).sum())?;
        if let Some(names) = schema.get("required") {
            self.check_required(names, instance)?;
        }

        let min = schema
            .get("minProperties")
            .filter(|_| instance.is_complete());
        let max = schema.get("maxProperties");
        self.relates_fields |= max.is_some();
        check_count(non_null_fields().count(), min, max, "fields")?;

        let unevaluated_schema = schema.get("unevaluatedProperties");
        let mut covered_fields = BTreeSet::new();
        if unevaluated_schema.is_some() {
            self.charge(STEP_COST * (self.evaluated_fields.len() - evaluated_start))?;
            covered_fields.extend(self.evaluated_fields.iter().skip(evaluated_start).cloned());
        }

        for (name, value) in non_null_fields() {
            let fallback = schema
                .get("additionalProperties")
                .or_else(|| unevaluated_schema.filter(|_| !covered_fields.contains(name)));
            self.field(schema, fallback, instance, name, value)
                .map_err(|error| error.in_field(name))?;
        }
        Ok(())
    }

    fn field(
        &mut self,
        schema: &JsonObject,
        fallback: Option<&Json>,
        parent: Instance<'_>,
        name: &Arc<str>,
        value: &Json,
    ) -> CheckResult {
        let extent = parent.extent_of_field(name);
        let may_be_unknown = matches!(extent, Extent::State(None));
        if let Some(name_schema) = schema.get("propertyNames").filter(|_| !may_be_unknown) {
            self.apply(name_schema, Instance::new(&Json::Text(Arc::clone(name))))
                .or_else(|error| fail(format!("invalid field name: {}", error.detail)))?;
        }

        let declared_schema = schema
            .get("properties")
            .and_then(|properties| properties.as_object()?.get(name));
        let mut subschemas: Vec<_> = declared_schema.into_iter().collect();
        if let Some(Json::Object(patterns)) = schema.get("patternProperties") {
            for (pattern, subschema) in patterns.iter() {
                if self.is_match(pattern, name)? {
                    subschemas.push(subschema);
                }
            }
        }
        let is_forbidden = subschemas.is_empty() && fallback == Some(&Json::Bool(false));
        if subschemas.is_empty() && !may_be_unknown {
            subschemas.extend(fallback);
        }

        for subschema in subschemas {
            match self.apply_isolated(subschema, Instance::with_extent(value, extent)) {
                Err(_) if is_forbidden => return fail("the schema does not allow this field"),
                result => result?,
            }
            self.evaluated_fields.push(Arc::clone(name));
            self.mark_described(value, is_free_form(subschema))?;
        }
        Ok(())
    }

    fn mark_described(&mut self, value: &Json, includes_fields: bool) -> CheckResult {
        self.described_values.push(ptr::from_ref(value).addr());
        if includes_fields && let Json::Object(fields) = value {
            for (_, field) in fields.iter() {
                self.charge(1)?;
                self.mark_described(field, true)?;
            }
        }
        Ok(())
    }

    pub(super) fn check_required(&mut self, names: &Json, instance: Instance<'_>) -> CheckResult {
        for name in names.one_or_more().iter().filter_map(Json::as_str) {
            self.charge(STEP_COST + name.len())?;
            if instance.is_complete() && !has_field(instance.value, name) {
                return fail(format!("`{}` is missing", truncate_for_display(name)));
            }
        }
        Ok(())
    }

    fn check_items(&mut self, schema: &JsonObject, value: &Json) -> CheckResult {
        let Json::Array(items) = value else {
            return Ok(());
        };
        self.charge(STEP_COST * items.len())?;
        check_count(
            items.len(),
            schema.get("minItems"),
            schema.get("maxItems"),
            "items",
        )?;

        let (prefix_schemas, rest_schema) = match schema.get("items") {
            // The form of tuples before draft 2020-12.
            Some(Json::Array(prefix_schemas)) => {
                (prefix_schemas.as_slice(), schema.get("additionalItems"))
            },
            rest_schema => (
                schema.get("prefixItems").map_or_default(Json::one_or_more),
                rest_schema,
            ),
        };

        let must_be_unique = schema.get("uniqueItems") == Some(&Json::Bool(true));
        for (index, item) in items.iter().enumerate() {
            let locate_error = |error: SchemaError| error.in_field(&index.to_string());
            if let Some(subschema) = prefix_schemas.get(index).or(rest_schema) {
                self.apply_isolated(subschema, Instance::new(item))
                    .map_err(locate_error)?;
            }
            if must_be_unique
                && items
                    .iter()
                    .take(index)
                    .any(|previous| self.is_same(previous, item))
            {
                return fail("must differ from the other items").map_err(locate_error);
            }
            self.charge(0)?;
        }

        self.check_contains(schema, items)
    }

    fn check_contains(&mut self, schema: &JsonObject, items: &[Json]) -> CheckResult {
        let Some(subschema) = schema.get("contains") else {
            return Ok(());
        };

        let count = items
            .iter()
            .filter(|item| self.matches(subschema, item))
            .count();
        let default_min = Json::from(1);
        let min = schema.get("minContains").unwrap_or(&default_min);
        check_count(
            count,
            Some(min),
            schema.get("maxContains"),
            "items that match `contains`",
        )
    }

    pub(super) fn is_match(&mut self, pattern: &Arc<str>, text: &str) -> CheckResult<bool> {
        self.charge(STEP_COST + pattern.len())?;
        let regex = match self.patterns.entry(Arc::clone(pattern)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let regex = compile_pattern(pattern).map_err(SchemaError::new)?;
                self.remaining_budget = self
                    .remaining_budget
                    .saturating_sub(4 * STEP_COST * regex.total_size());
                entry.insert(regex)
            },
        };
        Ok(regex.is_match(text, &mut self.remaining_budget))
    }
}

pub(super) fn has_field(value: &Json, name: &str) -> bool {
    let field = value.as_object().and_then(|fields| fields.get(name));
    !matches!(field, None | Some(Json::Null))
}

/// Whether a schema names no fields, so that any content of an object belongs to it.
fn is_free_form(schema: &Json) -> bool {
    [
        "properties",
        "patternProperties",
        "$ref",
        "allOf",
        "anyOf",
        "oneOf",
        "if",
    ]
    .iter()
    .all(|keyword| !has_field(schema, keyword))
}
