//! Random numbers that name copies, holds, runs and backups.

pub(crate) fn random_u64() -> u64 {
    use rand::Rng;
    raftstore::random().next_u64()
}
