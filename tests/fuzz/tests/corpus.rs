//! Replays the inputs that the fuzzers have found.

use std::path::Path;
use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Every target has a corpus, and finds no fault in it.
#[test]
fn the_corpus_shows_no_fault() {
    let corpus = tempfile::tempdir().unwrap();
    let unpack = Command::new("tar")
        .arg("-xzf")
        .arg(Path::new(ROOT).join("corpus.tar.gz"))
        .current_dir(&corpus)
        .status();
    assert!(unpack.unwrap().success());
    for source in std::fs::read_dir(Path::new(ROOT).join("targets")).unwrap() {
        let source = source.unwrap().path();
        let target = source.file_stem().unwrap().to_str().unwrap();
        let inputs = std::fs::read_dir(corpus.path().join(target));
        let inputs = inputs.unwrap_or_else(|_| panic!("{target} has no corpus: run tests/fuzz/run"));
        let inputs = Vec::from_iter(inputs.map(|input| input.unwrap().path()));
        let program = Path::new(env!("CARGO_BIN_EXE_fuzz-seeds")).with_file_name(format!("fuzz-{target}"));
        let output = Command::new(program).args(&inputs).output().unwrap();
        let (checked, error) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{target} fails on {:?}: {error}", checked.lines().last());
        assert!(!inputs.is_empty() && checked.lines().count() == inputs.len(), "{target}");
    }
}
