//! Replays the inputs that the fuzzers have found.

use std::process::Command;

const ARCHIVE: &str = "corpus.tar.gz";

/// Every target has a corpus, and finds no fault in it or in its samples.
#[test]
fn the_corpus_shows_no_fault() {
    let corpus = tempfile::tempdir().unwrap();
    assert!(Command::new("tar").args(["-xzf", ARCHIVE, "-C"]).arg(corpus.path()).status().unwrap().success());
    for target in fuzz::TARGETS {
        let inputs = Vec::from_iter(std::fs::read_dir(corpus.path().join(target.name)).into_iter().flatten());
        assert!(!inputs.is_empty(), "{} has no corpus: run tests/fuzz/run", target.name);
        (target.samples)().iter().for_each(|sample| target.check(sample));
        for input in inputs {
            let input = input.unwrap();
            println!("{}/{}", target.name, input.file_name().display());
            target.check(&std::fs::read(input.path()).unwrap());
        }
    }
}
