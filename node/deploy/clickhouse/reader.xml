<!-- A ClickHouse user for Grafana, which lets its viewers send any SQL. Put this file into users.d. -->
<clickhouse>
  <users>
    <reader>
      <password from_env="READER_PASSWORD"/>
      <profile>default</profile>
      <grants>
        <query>GRANT SELECT ON umbel.*</query>
      </grants>
    </reader>
  </users>
</clickhouse>
