//! Size limits. All are configurable, and requests beyond them get a clear error.

crate::settings! {
    /// Sizes in bytes.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Limits {
        /// Longest key, in bytes. Every replica keeps all its keys in memory.
        pub key_bytes_max: usize = 4 << 10; range = 1..=Limits::CEILING.key_bytes_max,
        /// Longest value, in bytes. A value crosses the network in one piece, so a few large values delay many small ones.
        /// A key and a value must fit `raft.command_bytes_max`, less 1024 bytes.
        pub value_bytes_max: usize = 1 << 20; range = 1..=Limits::CEILING.value_bytes_max,
        /// Largest batch, in bytes of keys and values. It must hold the longest key and value together.
        pub batch_bytes_max: usize = 3 << 19; range = 1..=Limits::CEILING.batch_bytes_max,
    }
}

impl Limits {
    /// The highest limits that can be configured. The stored format bounds keys and values, and a message may claim at
    /// most twice the largest batch.
    pub const CEILING: Self =
        Self { key_bytes_max: 16 << 10, value_bytes_max: 4 << 20, batch_bytes_max: 32 << 20 };
}
