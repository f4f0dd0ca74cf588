//! The sizes of allocations, for the count by which a node [admits data](raftstore_machine::Machine::allocated_bytes).
//!
//! Every structure that grows with the data keeps its own count, so that a sum visits no key. Tests compare it with a counting allocator.

/// The entries of a node of the standard library's B-tree.
const BTREE_NODE_ENTRIES: usize = 11;

/// What an allocator takes for `bytes`: it has four sizes per power of two.
pub(super) fn block_bytes(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

/// The nodes of a B-tree with `len` entries of type `T`. It does not report them, so they count as half full, which they are after
/// insertions in order.
pub(super) fn btree_bytes<T>(len: usize) -> usize {
    let node_bytes = block_bytes(2 * size_of::<usize>() + BTREE_NODE_ENTRIES * size_of::<T>());
    len.div_ceil(BTREE_NODE_ENTRIES.div_ceil(2)) * node_bytes
}
