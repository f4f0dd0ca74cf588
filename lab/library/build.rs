//! Writes the list of the pages in `docs/learn`, each as its name and its text, so that the binary serves them offline.

#[path = "src/pages/folder.rs"]
mod folder;

use std::error::Error;
use std::{env, fs};

const FOLDER: &str = "../../docs/learn";

fn main() -> Result<(), Box<dyn Error>> {
    let out = fs::canonicalize(env::var("OUT_DIR")?)?;
    println!("cargo::rustc-check-cfg=cfg(reads_checkout)");
    // See `src/pages.rs`.
    if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some()
        && out.starts_with(fs::canonicalize("../..")?.join("target"))
    {
        println!("cargo::rustc-cfg=reads_checkout");
        println!("cargo::rerun-if-changed=build.rs");
    } else {
        println!("cargo::rerun-if-changed={FOLDER}");
    }
    let pages =
        folder::read_pages(FOLDER.as_ref()).map_err(|error| format!("cannot read {FOLDER}: {error}"))?;
    Ok(fs::write(out.join("pages.rs"), format!("&{pages:?}"))?)
}
