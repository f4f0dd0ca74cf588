//! Writes each target's samples to a folder of its name in the current directory.

// The coverage flags need its runtime.
use libfuzzer_sys as _;

fn main() -> std::io::Result<()> {
    for target in fuzz::TARGETS {
        std::fs::create_dir_all(target.name)?;
        for (number, sample) in (target.samples)().into_iter().enumerate() {
            std::fs::write(format!("{}/sample-{number}", target.name), sample)?;
        }
    }
    Ok(())
}
