//! The Python and TypeScript packages of the previous release, and its applications, work with this build.
use super::PREVIOUS;
use super::programs::Finalized;
use crate::support::{Release, Sandbox};

const FUNCTIONS: &str = r#". "$REPO"/tests/cluster/sweep/upgrade/packages.sh"#;

/// Runs functions of `packages.sh` that start their own clusters.
fn run(steps: &[&str]) {
    let (home, old) = (Sandbox::empty(), Release::named(PREVIOUS).path(""));
    for step in steps {
        home.sh(&format!("OLD={old:?}; {FUNCTIONS}; {step}"));
    }
}

#[test]
#[ignore = "sweep"]
fn the_python_package_of_25c77517_works() {
    run(&["python_client", "python_applications", "python_workflows"]);
}

#[test]
#[ignore = "sweep"]
fn the_typescript_package_of_25c77517_works() {
    run(&["typescript_client", "typescript_applications", "typescript_workflows"]);
}

#[test]
#[ignore = "sweep"]
fn the_applications_of_25c77517_work() {
    let cluster = Finalized::with_isxctl("old");
    for application in ["bank", "orders", "mirror", "ads"] {
        cluster.sh(&format!("{FUNCTIONS}; run_{application}"));
    }
}
