//! Links the program with `entropy.c` in the place of the operating system's randomness, and with `seal.c` in front of its
//! sockets and clocks; the library is left alone.

const SOURCES: [&str; 2] = ["src/entropy.c", "src/seal.c"];

fn main() {
    for source in SOURCES {
        println!("cargo::rerun-if-changed={source}");
    }
    for object in cc::Build::new().files(SOURCES).compile_intermediates() {
        println!("cargo::rustc-link-arg-bins={}", object.display());
    }
}
