//! Internal: real nodes on simulated disks and a simulated network.
