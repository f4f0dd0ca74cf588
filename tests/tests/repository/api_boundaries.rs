//! Which crates a release promises to keep.

use crate::architecture::packages;
use crate::{read, root};
use std::path::Path;
use std::process::Command;

/// Every library of the product either has a list of released items or says that it is internal, so no release freezes one by accident.
#[test]
fn every_library_is_released_or_internal() {
    let (packages, mut checked) = (packages(), 0);
    let targets = packages.iter().flat_map(|package| package["targets"].as_array().unwrap());
    for library in targets.filter(|target| target["kind"][0] == "lib") {
        let source = Path::new(library["src_path"].as_str().unwrap()).strip_prefix(root()).unwrap();
        if source.starts_with("tests") || source.starts_with("examples") {
            continue;
        }
        let list = format!("tests/released/rust/{}.txt", library["name"].as_str().unwrap());
        assert_ne!(
            read(source).starts_with("//! Internal: "),
            root().join(&list).exists(),
            "{} must begin with `//! Internal: ` if and only if there is no {list}",
            source.display()
        );
        checked += 1;
    }
    assert!(checked > 50, "only {checked} libraries were found");
}

/// The script that writes the lists leaves out internal crates and members.
#[test]
fn a_release_lists_nothing_internal() {
    let script = root().join("tests/released/test_list_rust_api.py");
    let output = Command::new("python3").arg("-B").arg(script).output().expect("python3 can be started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
