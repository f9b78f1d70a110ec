//! Sink tests against the locally installed Postgres, with TLS and a password.

use std::{fs, process::Command};

use serde_json::json;
use umbel_core::time::Timestamp;
use umbel_tests::{BackgroundProcess, Node, Postgres, eventually, psql};

use crate::sinks::support::{Api, F2_FRAME, F2_TOPIC, client, publish, telemetry};

const DAY: u64 = 86_400_000;

const SUM: &str = "SELECT count(*), sum(value) FROM umbel.telemetry WHERE device = 'd'";

/// The status and the connection test both report the wrong password.
fn correct_password(api: Api) {
    api.wait_for_failure("db", "password authentication failed");
    api.test("db", false, "password authentication failed");
    api.patch("db", &json!({"password": "open sesame"}));
    api.test("db", true, "logged in");
}

#[test]
#[ignore = "system: needs Postgres"]
fn rows_survive_a_postgres_crash_and_a_rejected_record_blocks_nothing() {
    let (node, mut postgres) = (Node::start(), Postgres::start());
    let (api, now) = (Api(node.endpoints.http), postgres.now());
    api.put(
        "sinks/db",
        &postgres.sink(&json!({"ca": fs::read_to_string(&node.endpoints.ca).unwrap()})),
    );
    api.wait_for_failure("db", "invalid peer certificate");
    api.put(
        "sinks/db",
        &postgres.sink(&json!({"password": "not this one"})),
    );
    correct_password(api);
    // Both sinks race to create the tables, as the nodes of a cluster do.
    for twin in ["one", "other"] {
        api.put(
            &format!("sinks/{twin}"),
            &postgres.sink(&json!({"schema": "user"})),
        );
    }
    let mut app = client(node.endpoints.mqtt, "gateway");
    let odd = "x'); DROP TABLE umbel.readings; --";
    publish(&mut app, &telemetry("odd"), &json!({ odd: 1.5 }));
    api.wait_for_delivered("db", 1);
    assert_eq!(
        postgres.sql("SELECT device, metric, value, late FROM umbel.telemetry"),
        format!("odd|{odd}|1.5|f")
    );
    assert!(
        ["one", "other"]
            .iter()
            .all(|twin| api.wait_for_delivered(twin, 1)["retries"] == 0)
    );

    postgres.sql("ALTER TABLE umbel.readings ADD CONSTRAINT lucky CHECK (value <> 13)");
    api.put(
        "streams/doors",
        &json!({"topics": ["door/{device}"], "metrics": [], "event": {"kind": "opened"}}),
    );
    postgres.server.kill();
    for n in 0..100 {
        publish(
            &mut app,
            &telemetry("d"),
            &json!({"n": n, "timestamp": now - n * DAY}),
        );
    }
    publish(&mut app, "door/d", &json!({"by": "\0"}));
    publish(&mut app, "door/d", &json!({"by": "a badge"}));
    api.wait_for_failure("db", "Postgres");
    postgres.server.start_again();
    assert_eq!(api.wait_for_delivered("db", 102)["dead_letters"], 1);
    assert_eq!(postgres.sql(SUM), "99|4937");
    assert_eq!(
        postgres
            .sql("SELECT device, kind, data->>'by' FROM umbel.events ORDER BY length(data->>'by')"),
        "d|opened|\u{fffd}\nd|opened|a badge"
    );
    let partitions =
        "SELECT count(*) FROM pg_inherits WHERE inhparent = 'umbel.readings'::regclass";
    assert!(
        postgres.sql(partitions).parse::<u32>().unwrap() <= 35,
        "old days share one"
    );
    assert!(
        api.dead_letters("db")[0]["reason"]
            .as_str()
            .unwrap()
            .contains("lucky")
    );

    dead_letters_are_retried_and_old_days_expire(&node, &postgres, now);
}

fn dead_letters_are_retried_and_old_days_expire(node: &Node, postgres: &Postgres, now: u64) {
    let (api, mut app) = (
        Api(node.endpoints.http),
        client(node.endpoints.mqtt, "other"),
    );
    postgres.sql("ALTER TABLE umbel.readings DROP CONSTRAINT lucky");
    assert_eq!(
        api.ctl(&["sink", "retry", "db"]),
        "1 dead letter to be sent again\n"
    );
    assert_eq!(api.wait_for_delivered("db", 103)["dead_letters"], 0);
    assert_eq!(
        postgres.sql("SELECT late FROM umbel.telemetry WHERE value = 13"),
        "t"
    );

    api.patch("db", &json!({"retention": "10d"}));
    publish(
        &mut app,
        &telemetry("d"),
        &json!({"n": 1000, "timestamp": now - 12 * DAY}),
    );
    api.wait_for_status("db", |status| {
        status["state"] == "ok" && status["skipped"] == 1
    });
    // The day that contains the retention cutoff is kept entirely.
    assert!(
        ["11|55", "10|45"].contains(&postgres.sql(SUM).as_str()),
        "{}",
        postgres.sql(SUM)
    );
}

#[test]
#[ignore = "system: needs Postgres"]
fn emptied_name_tables_and_a_record_that_exceeds_a_limit_cost_no_other_row() {
    let (node, postgres) = (Node::start(), Postgres::start());
    let (api, mut app) = (Api(node.endpoints.http), client(node.endpoints.mqtt, "app"));
    api.put(
        "sinks/db",
        &postgres.sink(&json!({"streams": ["telemetry"]})),
    );
    api.wait_for_delivered("db", 0);
    publish(&mut app, &telemetry("oven"), &json!({"celsius": 1}));
    api.wait_for_delivered("db", 1);
    postgres.sql(
        "TRUNCATE umbel.readings, umbel.devices, umbel.metrics RESTART IDENTITY CASCADE;
         CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'limit' USING ERRCODE = '53400'; END $$;
         CREATE TRIGGER refuse AFTER INSERT ON umbel.readings FOR EACH ROW WHEN (NEW.value = 13) EXECUTE FUNCTION refuse()",
    );
    publish(&mut app, &telemetry("tank"), &json!({"level": 13}));
    publish(&mut app, &telemetry("tank"), &json!({"level": 40}));
    publish(&mut app, &telemetry("oven"), &json!({"celsius": 220}));
    assert_eq!(api.wait_for_delivered("db", 3)["dead_letters"], 1);
    assert_eq!(
        postgres.sql("SELECT device, metric, value FROM umbel.telemetry ORDER BY value"),
        "tank|level|40\noven|celsius|220"
    );
}

#[test]
#[ignore = "system: needs Postgres"]
fn a_long_reader_a_burst_and_a_huge_value_cost_no_row() {
    let (node, postgres) = (Node::start(), Postgres::start());
    let api = Api(node.endpoints.http);
    api.put("sinks/db", &postgres.sink(&json!({})));
    api.wait_for_delivered("db", 0);
    let url = format!("postgres://postgres@127.0.0.1:{}/fleet", postgres.port);
    let reading = "BEGIN; SELECT count(*) FROM umbel.readings; SELECT pg_sleep(600)";
    let _reader = BackgroundProcess::start(Command::new("psql").args([&url, "-c", reading]));
    let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    eventually("the reader is running", || {
        (postgres.sql(sleeping) == "1").then_some(())
    });
    let old = json!({"n": 1, "timestamp": postgres.now() - 3 * DAY});
    let mut batch = vec![json!({"n": 1}); 200];
    batch.extend([json!({"n": 1e200}), old]);
    publish(
        &mut client(node.endpoints.mqtt, "d"),
        &telemetry("d"),
        &batch.into(),
    );
    assert_eq!(api.wait_for_delivered("db", 202)["retries"], 0);
    let all = "SELECT sum(count), max(stddev) > 0 FROM umbel.telemetry_hourly";
    assert_eq!(postgres.sql(all), "202|t");
}

#[test]
#[ignore = "system: needs Postgres"]
fn a_duplicate_point_is_one_row_with_the_later_value() {
    let (node, postgres) = (Node::start(), Postgres::start());
    let api = Api(node.endpoints.http);
    let ids = api.f2_stream(Some("/timestamp"));
    postgres.sql(
        "SET ROLE umbel; CREATE TABLE decoded_data (timestamp timestamptz NOT NULL, device_id integer NOT NULL, \
         datapoint_id integer NOT NULL, value double precision, PRIMARY KEY (timestamp, device_id, datapoint_id))",
    );
    // One table already exists, and the sink creates the other.
    let schemas = ["public", "made"];
    for schema in schemas {
        let extra_fields =
            json!({"format": "f2-processed", "ids": ids, "schema": schema, "paused": true});
        api.put(&format!("sinks/{schema}"), &postgres.sink(&extra_fields));
        api.wait_for_status(schema, |status| status["state"] == "paused");
    }
    let (mut app, time) = (
        client(node.endpoints.mqtt, "app"),
        Timestamp::from_millis(postgres.now()).rfc3339(),
    );
    let rows = |schema| {
        postgres.sql(&format!(
            "SELECT device_id, datapoint_id, value FROM {schema}.decoded_data ORDER BY 2"
        ))
    };
    for _ in 0..2 {
        publish(
            &mut app,
            F2_TOPIC,
            &json!({"timestamp": time, "data": F2_FRAME}),
        );
    }
    for schema in schemas {
        api.wait_for_status(schema, |status| status["waiting"] == 2);
        api.patch(schema, &json!({"paused": false}));
        api.wait_for_delivered(schema, 2);
        assert_eq!(rows(schema), "5|1|24.5\n5|2|45.1\n5|3|680");
    }
    publish(
        &mut app,
        F2_TOPIC,
        &json!({"timestamp": time, "data": "01 03 06 FD F3 1F BD 01 9C A6 84"}),
    );
    for schema in schemas {
        assert_eq!(api.wait_for_delivered(schema, 3)["retries"], 0);
        assert_eq!(rows(schema), "5|1|-5.25\n5|2|81.25\n5|3|412");
    }
    let hourly =
        "SELECT avg::float8, min, max, count FROM made.decoded_data_hourly WHERE datapoint_id = 3";
    assert_eq!(postgres.sql(hourly), "412|412|412|1");
}

/// The stub only records the calls, so this does not prove that `TimescaleDB` accepts them.
#[test]
#[ignore = "system: needs Postgres"]
fn with_timescale_the_table_is_a_hypertable_with_policies() {
    let (node, postgres) = (Node::start(), Postgres::start());
    let api = Api(node.endpoints.http);
    postgres.sql(include_str!("timescale_stand_in.sql"));
    api.put("sinks/db", &postgres.sink(&json!({"retention": "90d"})));
    publish(
        &mut client(node.endpoints.mqtt, "d"),
        &telemetry("d"),
        &json!({"n": 1}),
    );
    let status = api.wait_for_delivered("db", 1);
    let calls = "create_hypertable readings time 1 day\n\
                 remove_retention_policy readings\nadd_retention_policy readings 90 days\n\
                 remove_compression_policy readings\nadd_compression_policy readings 7 days";
    assert_eq!(
        postgres.sql("SELECT call FROM calls ORDER BY number"),
        calls
    );
    assert_eq!(
        postgres.sql("SELECT relkind FROM pg_class WHERE relname = 'readings'"),
        "r"
    );
    // This statement cannot be stubbed with a function. Its failure is reported and does not stop
    // the sink.
    assert!(
        postgres
            .server
            .log()
            .contains("timescaledb.compress_segmentby = 'device_id, metric_id'")
    );
    assert!(
        status["last_error"]["detail"]
            .as_str()
            .unwrap()
            .contains("did not accept a policy"),
        "{status}"
    );
}

#[test]
#[ignore = "needs TIMESCALE_URL and PGPASSWORD of a database with the extension"]
fn real_timescale_takes_the_hypertable_and_its_policies() {
    let env_var = |name| std::env::var_os(name).map(|value| value.into_string().unwrap());
    let (url, node) = (
        env_var("TIMESCALE_URL").expect("TIMESCALE_URL"),
        Node::start(),
    );
    let (api, schema) = (
        Api(node.endpoints.http),
        format!("umbel_test_{}", node.pid()),
    );
    let spec = json!({
        "type": "postgres", "url": url, "password": env_var("PGPASSWORD"), "schema": schema, "streams": "*", "retention": "90d",
    });

    api.put("sinks/db", &spec);
    api.wait_for_delivered("db", 0);
    publish(
        &mut client(node.endpoints.mqtt, "d"),
        &telemetry("d"),
        &json!({"n": 1}),
    );
    let status = api.wait_for_delivered("db", 1);

    let jobs = format!(
        "SELECT proc_name FROM timescaledb_information.jobs WHERE hypertable_schema = '{schema}' ORDER BY 1"
    );
    let (jobs, value) = (
        psql(&url, &jobs),
        psql(&url, &format!("SELECT value FROM {schema}.telemetry")),
    );
    psql(&url, &format!("DROP SCHEMA {schema} CASCADE")).unwrap();

    assert_eq!(status.get("last_error"), None);
    assert_eq!(jobs.as_deref(), Ok("policy_compression\npolicy_retention"));
    assert_eq!(value.as_deref(), Ok("1"));
}
