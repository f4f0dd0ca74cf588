//! The partitioned log that all topic interfaces share.
