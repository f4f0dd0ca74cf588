//! The Kafka protocol for the partitioned log.
