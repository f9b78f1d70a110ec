CREATE TABLE {schema}.devices (
    id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name text NOT NULL UNIQUE
);

CREATE TABLE {schema}.metrics (
    id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name text NOT NULL UNIQUE
);

CREATE TABLE {schema}.readings (
    time timestamptz NOT NULL,
    device_id integer NOT NULL,
    metric_id integer NOT NULL,
    value double precision NOT NULL,
    late boolean NOT NULL DEFAULT false,
    PRIMARY KEY (device_id, metric_id, time)
) {partitioning};

CREATE TABLE {schema}.events (
    id text PRIMARY KEY,
    time timestamptz NOT NULL,
    device text NOT NULL,
    stream text NOT NULL,
    kind text NOT NULL,
    data jsonb NOT NULL,
    late boolean NOT NULL DEFAULT false
);
CREATE INDEX ON {schema}.events (device, time);
CREATE INDEX ON {schema}.events (time);

CREATE VIEW {schema}.telemetry AS
SELECT r.time, d.name AS device, m.name AS metric, r.value, r.late
FROM {schema}.readings r
JOIN {schema}.devices d ON d.id = r.device_id
JOIN {schema}.metrics m ON m.id = r.metric_id;

-- In floating point, one huge value would overflow and fail the entire query.
CREATE VIEW {schema}.telemetry_hourly AS
SELECT date_trunc('hour', time, 'UTC') AS hour, device, metric,
    avg(value::numeric) AS avg, min(value) AS min, max(value) AS max, count(*) AS count, stddev(value::numeric) AS stddev
FROM {schema}.telemetry
GROUP BY 1, 2, 3
