//! Validates the Kubernetes manifests against their schema, without a cluster. The node settings in them are tested with the
//! configuration code.

use tokio::process::Command;

/// The first version that numbers pods as the manifests require, and the last one with known schemas.
const VERSIONS: [&str; 2] = ["1.31", "1.37"];

/// The manifests have no unknown field and every required one.
#[tokio::test]
#[ignore = "needs kubernetes-validate from PyPI"]
async fn manifests_keep_to_the_schema() {
    let folder = std::path::absolute("../deploy/kubernetes").expect("a test runs in its package");
    let files = std::fs::read_dir(&folder).expect("the manifests").map(|entry| entry.expect("a file").path());
    let files: Vec<_> = files.collect();
    for version in VERSIONS {
        let checked = Command::new("kubernetes-validate")
            .args(["--strict", "--kubernetes-version", version])
            .args(&files)
            .output()
            .await
            .expect("kubernetes-validate is installed (pip install kubernetes-validate)");
        let output = [checked.stdout, checked.stderr].concat();
        assert!(checked.status.success(), "{version}: {}", String::from_utf8_lossy(&output));
    }
}
