//! Tests that need no cluster: compatibility with releases, crate boundaries, the manual, and decoders under fuzzing.
mod architecture;
mod commands;
#[path = "../compat/mod.rs"]
mod compat;
mod founding;
mod fuzz;
#[path = "../support/ports.rs"]
mod ports;
mod reference;
mod rust_examples;

/// Compares a generated file of the repository with its expected text, or rewrites it on request.
fn check_generated(file: &str, expected: &str) {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    if std::env::var_os("ISX_UPDATE").is_some() || std::env::var("ISX_GOLDEN").as_deref() == Ok("write") {
        std::fs::write(&path, expected).expect(file);
    }
    assert!(
        std::fs::read_to_string(&path).is_ok_and(|found| found == expected),
        "{file} is out of date: ISX_UPDATE=1 cargo test --workspace --test offline"
    );
}
