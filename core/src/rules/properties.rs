//! Seeded tests of the evaluator's real cost, and of regular expressions. `tests/fuzz/README.md`
//! describes longer runs.

use std::time::Duration;

use proptest::{prelude::*, sample::select, test_runner::RngSeed};
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use super::{
    Input,
    budget::Budget,
    functions::FUNCTIONS,
    regex::Regex,
    tests::{Fixed, message, rule},
};

/// Leaves room for slow machines. Uncharged work that is quadratic exceeds it by far.
const NANOS_PER_UNIT_MAX: u64 = if cfg!(debug_assertions) { 150 } else { 10 };
const ALLOWANCE: usize = 4 << 20;

fn seeded_config() -> ProptestConfig {
    let mut config = ProptestConfig::default();
    if matches!(config.rng_seed, RngSeed::Random) {
        config.rng_seed = RngSeed::Fixed(1);
    }
    config
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap()
}

/// Values that are large, or costly for their size.
fn costly_payload() -> String {
    let wide_object: Value = (0..500).map(|n| (format!("k{n}"), 1)).collect();
    let fields = json!({
        "text": "a".repeat(8000),
        "escaped": "\u{1}é$0".repeat(500),
        "digits": "9".repeat(4000),
        "wide": wide_object,
        "numbers": vec![7; 1000],
        "objects": vec![json!({}); 1000],
        "lists": vec![json!([{}]); 1000],
    });
    fields.to_string()
}

fn costly_expressions() -> impl Strategy<Value = String> {
    let leaf_strategy = r"\*|text|escaped|digits|wide|\[wide\]|numbers|objects|lists|3|9e999|7e-999|'a'|''|'z z z'|'Europe/Berlin'";
    let forms = vec![
        "[@1, @2, @1]",
        "(@1 = @2)",
        "(@1 IN @2)",
        "([@1] IN lists)",
        "(@1 + @2 + @1)",
        "(@1 % @2)",
        "(@1 / @2 < @1)",
        "CASE @1 WHEN @2 THEN 1 WHEN @1 THEN @2 END",
        "(SELECT VALUE @1 FROM @2)",
        "(SELECT *, (@1).*, @1 AS a, 1 AS a.b FROM @2)",
        "(SELECT VALUE (@1) FROM numbers)",
        "(SELECT VALUE (@1) FROM [*, *, *, *, *, *, *, *, *, *, *, *, *, *, *, *])",
        "transform('enrichArray', {'a': @1}, objects)",
        "transform('enrichArray', wide, @1)",
        "decode(encode(@1, 'base64'), 'base64')",
        "replace(@1, '', @2)",
        "regexp_matches(@1, '[0-9a-f]{512}!')",
        "regexp_substr(@1, '((.)*.{0,200})*!')",
        "regexp_replace(@1, '.*!|.', @2)",
    ];

    leaf_strategy.prop_recursive(3, 16, 2, move |inner| {
        let form = (select(forms.clone()), inner.clone(), inner.clone())
            .prop_map(|(form, first, second)| form.replace("@1", &first).replace("@2", &second));
        let call = (select(FUNCTIONS), prop::collection::vec(inner, 3)).prop_map(
            |((name, _, max, _), arguments)| {
                format!("{name}({})", arguments[..max.min(3)].join(","))
            },
        );
        prop_oneof![form, call]
    })
}

fn patterns() -> impl Strategy<Value = String> {
    let leaf_strategy = r"[abBéÉ.^$]|\\[dDwWsSbBAz<>]|\[\^?(a-c|é1|\\W|\[:upper:\]|\[:punct:\])\]";
    leaf_strategy.prop_recursive(3, 12, 3, |inner| {
        let parts = prop::collection::vec(inner, 1..4);
        let group = r"(\?[imsU]?:|\?mR:)?";
        let repetition = r"(([*+?]|\{2\}|\{0,2\}|\{2,\})\??)?";
        (group, parts, r"\|?", repetition).prop_map(|(group, parts, separator, repetition)| {
            format!("({group}{}){repetition}", parts.join(&separator))
        })
    })
}

proptest! {
    #![proptest_config(seeded_config())]

    #[test]
    fn the_charges_bound_cpu_time_and_memory(expression in costly_expressions()) {
        static PAYLOAD: std::sync::LazyLock<String> = std::sync::LazyLock::new(costly_payload);
        let Ok(costly) = rule(&json!({"sql": format!("SELECT {expression} AS a")})) else {
            return Ok(());
        };
        // The payload is parsed first, so that its cost does not hide that of the statement.
        let parse = rule(&json!({"sql": "SELECT missing"})).unwrap();
        let message = message(&PAYLOAD);
        let input = Input::new(&message, &Fixed).with_allowance(ALLOWANCE);
        parse.evaluate(&input).unwrap();
        let work_before = input.work();

        let start = cpu_time();
        let peak = allocation_counter::measure(|| drop(costly.evaluate(&input))).bytes_max;
        let time = cpu_time().saturating_sub(start);

        let work = (input.work() - work_before) as u64;
        let time_max = Duration::from_millis(30) + Duration::from_nanos(work * NANOS_PER_UNIT_MAX);
        prop_assert!(input.work() <= ALLOWANCE);
        prop_assert!(time <= time_max, "{time:?} for {work} units");
        // A function also has temporary copies of its arguments, and lists have spare capacity.
        let memory = input.budget.allocated_bytes.get() as u64;
        prop_assert!(peak <= 4 * memory + (128 << 10), "{peak} bytes for a charge of {memory}");
    }

    /// Release 0.3 used `regex_lite`, and stored rules must keep their results.
    #[test]
    fn regular_expressions_match_as_in_regex_lite(
        pattern in patterns(),
        texts in prop::collection::vec("[aabbBéÉ1_ \r\n]{0,10}", 8),
    ) {
        let expected = regex_lite::Regex::new(&pattern).unwrap();
        let regex = Regex::new(&pattern, usize::MAX).unwrap();
        let budget = Budget::new(&Fixed, usize::MAX);
        for text in &texts {
            prop_assert_eq!(
                regex.replace_all(text, "<$0,$1,${2}>", &budget).unwrap(),
                expected.replace_all(text, "<$0,$1,${2}>")
            );
        }
    }
}
