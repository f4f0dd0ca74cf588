//! Writes the list of services: a call of `service()` for each dependency that `Cargo.toml` names by its path, in that order.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=Cargo.toml");
    let manifest = fs::read_to_string("Cargo.toml")?;
    let mut calls = String::new();
    // The lines are read as text, because a TOML table has no order.
    let dependencies = manifest.lines().map(str::trim).skip_while(|line| *line != "[dependencies]").skip(1);
    for line in dependencies.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split_once(['.', ' ', '=']) {
            Some(("service-host", _)) => {}
            Some((name, rest)) if rest.contains("path") => {
                calls += &format!("Box::new({}::service()),", name.replace('-', "_"));
            }
            _ => {
                return Err(format!(
                    "expected a line as service-NAME = {{ path = \"../../services/NAME\" }}: {line}"
                )
                .into());
            }
        }
    }
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("services.rs"), format!("vec![{calls}]"))?)
}
