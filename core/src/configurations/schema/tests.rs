use serde_json::{Value, json};

use super::{Validator, check, needs_0_4};
use crate::json::{Json, JsonLimits, read};

fn parse(text: &str) -> Json {
    read(text.as_bytes(), &JsonLimits::default()).expect(text)
}

fn validate(schema: &str, before: Option<&str>, value: &str) -> String {
    let schema = parse(schema);
    check(&schema, "").unwrap();
    match Validator::new(&schema).validate(before.map(parse).as_ref(), &parse(value)) {
        Ok(()) => "valid".to_owned(),
        Err(error) => format!("{} {}", error.pointer, error.detail)
            .trim()
            .to_owned(),
    }
}

fn rows<const N: usize>(table: &str) -> impl Iterator<Item = [&str; N]> {
    let lines = table.trim().lines();
    lines.map(|line| {
        line.trim()
            .split(" | ")
            .collect::<Vec<_>>()
            .try_into()
            .expect(line)
    })
}

#[test]
fn each_keyword_accepts_a_valid_value_and_locates_an_invalid_one() {
    let table = r##"
        {"maxLength":2.0,"unit":"C","x-order":1} | "ab" | "abc" | must have at most 2 characters
        {"const":1,"comment":"","javaType":"","subtopic":"","$schemaVersion":""} | 1 | 2 | must be 1
        {"minimum":1,"exclusiveMinimum":true} | 2 | 1 | must be more than 1
        {"pattern":"^[\\s-.]\\S$"} | "\u00a0a" | "-\u00a0" | must match the pattern `^[\s-.]\S$`
        {"$schema":"http://json-schema.org/draft-07/schema#","$ref":"#/$defs/a","const":2,"$defs":{"a":{"const":1}}} | 1 | 2 | must be 1
        {"const":null} | null | 0 | must be null
        {"enum":[[1]]} | [1.0] | [2] | must be one of [[1]]
        {"multipleOf":0.1} | 0.3 | 0.35 | must be a multiple of 0.1
        {"pattern":"^[\\w-.]+$"} | "a-b.c" | "a b" | must match the pattern `^[\w-.]+$`
        {"pattern":"b+$"} | "abb" | "bc" | must match the pattern `b+$`
        {"$ref":"#/$defs/a%20~1","$defs":{"a /":{"maximum":1}}} | 1 | 2 | must be at most 1
        {"items":{"$ref":"#"},"maximum":1} | [[1]] | [[1,2]] | /0/1 must be at most 1
        {"allOf":[{"minimum":1},{"maximum":2}]} | 2 | 3 | must be at most 2
        {"anyOf":[{"const":1},{"const":2}]} | 2 | 3 | must be 1, or must be 2
        {"anyOf":[{"type":"null"},{"properties":{"a":{"const":1}}}]} | {"a":1} | {"a":2} | /a must be 1
        {"oneOf":[{"minimum":1},{"minimum":2}]} | 1 | 2 | must match only one schema in `oneOf`
        {"not":{"const":1}} | 2 | 1 | must not match the schema in `not`
        {"if":{"minimum":5},"then":{"const":6},"else":{"const":1}} | 1 | 5 | must be 6
        {"patternProperties":{"^a":true},"additionalProperties":false} | {"ab":1} | {"b":1} | /b the schema does not allow this field
        {"allOf":[{"properties":{"a":{"properties":{"b":{}}}}}],"unevaluatedProperties":false} | {"a":1} | {"a":{"b":1},"b":1} | /b the schema does not allow this field
        {"propertyNames":{"const":"a"}} | {"a":1} | {"b":1} | /b invalid field name: must be "a"
        {"minProperties":2} | {"a":1,"b":1} | {"a":1,"b":null} | must have at least 2 fields
        {"dependentRequired":{"a":["b"]}} | {"c":1} | {"a":1} | `b` is missing
        {"dependencies":{"a":{"required":["b"]}}} | {"a":1,"b":1} | {"a":1} | `b` is missing
        {"uniqueItems":true} | [1,"1"] | [1,1.0] | /1 must differ from the other items
        {"prefixItems":[{"const":1}],"items":{"const":2}} | [1,2] | [1,1] | /1 must be 2
        {"items":[{"const":1}],"additionalItems":{"const":2}} | [1,2] | [1,1] | /1 must be 2
        {"contains":{"const":1},"minContains":2} | [1,2,1] | [1,2] | must have at least 2 items that match `contains`
    "##;
    for [schema, valid, invalid, error] in rows(table) {
        assert_eq!(validate(schema, None, valid), "valid", "{schema}");
        assert_eq!(validate(schema, None, invalid), error, "{schema}");
    }
}

#[test]
fn an_unchanged_field_selects_the_branch_and_old_data_blocks_no_update() {
    let mode = |name: &str| json!({"properties": {"mode": {"const": name}}, "required": ["mode"]});
    let limit = |maximum: u8| json!({"properties": {"x": {"maximum": maximum}}, "required": ["x"]});
    let table = r#"
        {} | {"mode":"a"} | true
        {"mode":"a"} | {"mode":"a","x":7} | false
        {"mode":"b"} | {"mode":"b","x":7} | true
        {"mode":"b","x":7} | {"mode":"a","x":7} | false
        {"mode":"a","x":99} | {"mode":"a","x":99,"y":1} | true
        {"mode":"a","x":99} | {"mode":"a","x":98} | false
        {"mode":"a","x":1} | {} | true
    "#;
    for schema in [
        json!({"oneOf": [{"allOf": [mode("a"), limit(5)]}, {"allOf": [mode("b"), limit(9)]}]}),
        json!({"if": mode("a"), "then": limit(5), "else": limit(9)}),
    ] {
        for [before, after, is_valid] in rows(table) {
            let result = validate(&schema.to_string(), Some(before), after);
            assert_eq!(
                result == "valid",
                is_valid == "true",
                "{schema} {before} {after}: {result}"
            );
        }
    }
}

#[test]
fn an_unusable_schema_is_rejected_with_its_location() {
    let table = r##"
        {"maxLength":-1} | /maxLength | not negative
        {"type":[]} | /type | must be one of
        {"multipleOf":0} | /multipleOf | not a valid value
        {"anyOf":[{"maxlength":1}]} | /anyOf/0/maxlength | `maxLength`
        {"pattern":"(?=a)"} | /pattern | look-around
        {"$ref":"other.json#/a"} | /$ref | not a location
        {"$ref":"#/$defs/a","$defs":{"a":{"type":1}}} | /$defs/a/type | must be one of
        {"$ref":"#/$defs/a","$defs":{"a":{"$ref":"#/$defs/a"}}} | /$defs/a | cycle
    "##;
    for [schema, pointer, cause] in rows(table) {
        let error = check(&parse(schema), "").unwrap_err();
        assert!(
            error.pointer == pointer && error.detail.contains(cause),
            "{error:?}"
        );
    }
}

#[test]
fn exponential_references_end_in_an_error_even_inside_not() {
    let level =
        |next: usize| json!({"allOf": vec![json!({"$ref": format!("#/$defs/{next}")}); 10]});
    let levels: Vec<Value> = (1..=12).map(level).chain([json!(true)]).collect();
    let schema = json!({"not": {"$ref": "#/$defs/0"}, "$defs": levels});
    assert!(validate(&schema.to_string(), None, "1").contains("too many steps"));
}

#[test]
fn only_new_keywords_need_release_0_4() {
    assert!(needs_0_4(&parse(r#"{"properties":{"a":{"pattern":"b"}}}"#)));
    assert!(!needs_0_4(&parse(
        r#"{"properties":{"pattern":{"title":"b"}}}"#
    )));
}

#[test]
fn a_version_that_release_0_3_accepted_blocks_no_edit() {
    use crate::{configurations::spec::check_schema, json::members};

    let spec = |versions: Value| {
        let schema = json!({"properties": {"a": {"maxLength": 2.0}}});
        members(&json!({"schema": schema, "versions": versions}).to_string()).unwrap()
    };
    let stored = spec(json!({"v1.0": {"a": "abc"}}));
    assert!(check_schema(None, &stored).is_err());
    for (text, is_valid) in [("ab", true), ("abc", false)] {
        let edited = spec(json!({"v1.0": {"a": "abc"}, "v1.1": {"a": text}}));
        assert_eq!(check_schema(Some(&stored), &edited).is_ok(), is_valid);
    }
}

#[test]
fn a_branch_without_its_required_fields_excuses_no_invalid_update() {
    let heat = json!({"properties": {"k": {"const": 1}, "x": {"maximum": 35}}, "required": ["x"]});
    let fan = json!({"properties": {"k": {"const": 2}, "y": {"maximum": 3}}, "required": ["y"]});
    let table = r#"
        {} | {"x":99} | /x must be at most 35
        {"x":20} | {"x":99} | /x must be at most 35
        {"x":99} | {"x":98} | /x must be at most 35
        {"x":99} | {"x":99,"z":1} | valid
        {"x":20} | {"y":1} | valid
        {"x":20} | {"z":1} | valid
        {"k":1,"x":20} | {"k":2,"x":20} | /k must be 1, or `y` is missing
    "#;
    for keyword in ["anyOf", "oneOf"] {
        let schema = json!({keyword: [heat, fan]}).to_string();
        for [before, after, expected] in rows(table) {
            assert_eq!(
                validate(&schema, Some(before), after),
                expected,
                "{before} {after}"
            );
        }
    }
}

#[test]
fn a_removal_does_not_excuse_a_switch_to_an_incomplete_branch() {
    let heat = json!({"properties": {"k": {"const": 1}}, "required": ["x"]});
    let fan = json!({"properties": {"k": {"const": 2}}, "required": ["y"]});
    let table = r#"
        {"k":1,"x":20} | {"k":2} | `y` is missing
        {"k":1,"x":20,"z":1} | {"k":2,"x":20} | `y` is missing
        {"k":1,"x":20,"z":{"a":1}} | {"k":2,"x":20,"z":{}} | `y` is missing
        {"k":1,"x":20} | {"k":2,"y":1} | valid
        {"k":1,"x":20} | {"k":1,"z":1} | valid
        {"k":1,"x":20} | {"k":1,"x":null} | valid
    "#;
    for keyword in ["anyOf", "oneOf"] {
        let schema = json!({keyword: [heat, fan]}).to_string();
        for [before, after, expected] in rows(table) {
            let result = validate(&schema, Some(before), after);
            assert!(result.ends_with(expected), "{before} {after}: {result}");
        }
    }
}

#[test]
fn a_new_required_field_selects_a_branch_without_a_discriminator() {
    let schema = json!({
        "$defs": {"serial": {"allOf": [{"required": ["path", "baud"]}]}},
        "anyOf": [
            {"required": ["host", "port"], "properties": {"tags": {"maxProperties": 1}}},
            {"$ref": "#/$defs/serial"},
        ],
    });
    let before = r#"{"host":"a","port":1,"tags":{"a":1}}"#;
    let table = r#"
        {"path":"a"} | `baud` is missing
        {"path":"a","baud":1} | valid
        {"host":"a","tags":{"b":1}} | valid
    "#;
    for [after, expected] in rows(table) {
        let result = validate(&schema.to_string(), Some(before), after);
        assert!(result.ends_with(expected), "{after}: {result}");
    }
}

#[test]
fn nested_branches_validate_an_update_like_flat_branches() {
    let branch = |first: &str, second: &str| {
        let text = json!({"type": "string"});
        json!({"properties": {first: text, second: text}, "required": [first, second]})
    };
    let child = |schema: &Value| json!({"properties": {"n/": schema}, "required": ["n/"]});
    let wifi = branch("ssid", "psk");
    let cell = branch("apn", "pin");
    let lora = branch("eui", "key");
    let table = r#"
        {"ssid":"s","psk":"p"} | {"apn":"a","pin":"1"} | valid
        {"ssid":"s","psk":"p"} | {"ssid":"t","note":1} | valid
        {"ssid":"s","psk":"p"} | {"apn":"a"} | `pin` is missing
        {"ssid":"s","psk":"p"} | {"apn":5,"pin":"1"} | apn must be of type string
        {"ssid":"s","psk":"p"} | {"psk":5} | psk must be of type string
        null | {"apn":5,"pin":"1"} | apn must be of type string
        {} | {"apn":5} | apn must be of type string
        {} | {"apn":"a"} | valid
        {"apn":"a"} | {"apn":"a","pin":5} | pin must be of type string
        {"apn":5} | {"apn":5,"pin":5} | pin must be of type string
        {"apn":5} | {"apn":5,"pin":"1"} | valid
    "#;
    for keyword in ["anyOf", "oneOf"] {
        for schema in [
            child(&json!({keyword: [wifi, cell, lora]})),
            child(&json!({keyword: [wifi, {keyword: [cell, lora]}]})),
            json!({keyword: [child(&wifi), child(&cell), child(&lora)]}),
            json!({keyword: [child(&wifi), child(&json!({keyword: [cell, lora]}))]}),
        ] {
            for [before, after, expected] in rows(table) {
                let [before, after] = [before, after].map(|value| format!(r#"{{"n/":{value}}}"#));
                let result = validate(&schema.to_string(), Some(&before), &after);
                assert!(
                    result.contains(expected),
                    "{schema} {before} {after}: {result}"
                );
            }
        }
    }
}

#[test]
fn a_free_form_object_of_an_incomplete_branch_ignores_the_rules_of_other_branches() {
    let schema = json!({"oneOf": [
        {"properties": {"options": {"type": "object"}}, "required": ["url"]},
        {"properties": {"options": {"additionalProperties": false}}, "required": ["host"]},
    ]});
    for before in ["{}", r#"{"url":"a","options":{"retry":1}}"#] {
        let result = validate(
            &schema.to_string(),
            Some(before),
            r#"{"options":{"retry":1}}"#,
        );
        assert_eq!(result, "valid", "{before}");
    }
}

#[test]
fn the_version_of_a_configuration_does_not_excuse_an_incomplete_branch() {
    use crate::{contracts::Contract, json::members};

    let schema = r#"{"anyOf":[
        {"properties":{"k":{"const":1}},"additionalProperties":false},
        {"properties":{"k":{"const":2}},"required":["y"]}
    ]}"#;
    let contract = Contract {
        schema: Some(parse(schema)),
        ..Contract::default()
    };
    let before = members(r#"{"k":1,"version":"v1.0"}"#).unwrap();
    let after = members(r#"{"k":2,"version":"v1.1"}"#).unwrap();

    let violation = contract.validate(before, after, true).unwrap();
    assert_eq!(violation.detail, "must be 1, or `y` is missing");
}
