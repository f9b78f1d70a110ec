//! Reports on their way to Kafka, Postgres, webhooks and other brokers. Internal to Umbel.
