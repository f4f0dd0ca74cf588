"""A small shop on Redis, S3, Kafka and OpenTelemetry. Environment variables say where they are."""
