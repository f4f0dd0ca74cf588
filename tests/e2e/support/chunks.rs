//! Files in the bucket `photos`, and their chunks on the nodes' disks.

use super::Api;
use std::path::{Path, PathBuf};
use tests::Cluster;

pub const MIB: usize = 1 << 20;

/// Bytes that differ by `seed` and from chunk to chunk.
pub fn content(seed: u8, length: usize) -> Vec<u8> {
    let mut bytes = (0..251).map(|byte: u8| byte ^ seed).collect::<Vec<_>>().repeat(length / 251 + 1);
    bytes.truncate(length);
    bytes
}

pub async fn put_file(api: &Api, name: &str, bytes: &[u8]) {
    api.call(&format!("PUT /v1/files/photos/{name}"), bytes).await;
}

pub async fn assert_file(api: &Api, name: &str, expected: &[u8]) {
    let body = api.get(&format!("/v1/files/photos/{name}")).await.expect(200).body;
    assert!(body == expected, "{name} has other bytes");
}

/// A node's chunk files of more than 64 KiB, in order.
pub fn chunks_of(cluster: &Cluster, node: u64) -> Vec<PathBuf> {
    large_files(&cluster.directory().join(format!("n{node}/chunks")))
}

fn large_files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => found.extend(large_files(&entry.path())),
            Ok(metadata) if metadata.len() > 64 << 10 => found.push(entry.path()),
            _ => {}
        }
    }
    found.sort();
    found
}
