CREATE TABLE {schema}.decoded_data (
    "timestamp" timestamptz NOT NULL,
    device_id integer NOT NULL,
    datapoint_id integer NOT NULL,
    value double precision,
    PRIMARY KEY ("timestamp", device_id, datapoint_id)
) {partitioning};
CREATE INDEX ON {schema}.decoded_data (device_id, datapoint_id, "timestamp");

-- In floating point, one huge value would overflow and fail the entire query.
CREATE VIEW {schema}.decoded_data_hourly AS
SELECT date_trunc('hour', "timestamp", 'UTC') AS hour, device_id, datapoint_id,
    avg(value::numeric) AS avg, min(value) AS min, max(value) AS max, count(*) AS count, stddev(value::numeric) AS stddev
FROM {schema}.decoded_data
GROUP BY 1, 2, 3
