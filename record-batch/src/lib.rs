//! Kafka's record batch format, with its compression codecs.
