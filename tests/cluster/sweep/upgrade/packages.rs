//! The released Python and TypeScript packages pass their own release's tests against this build.
use crate::support::{Release, Sandbox, repository};

/// Runs a script in a copy of the release's source, with the tools that `.ci/clients build` installs.
fn with_source_of(name: &str, script: &str) {
    assert!(
        repository("target/clients/node_modules").exists(),
        "run .ci/clients to install the tools"
    );
    let source = Release::named(name).path("source");
    Sandbox::empty().sh(&format!(
        r#"old={source:?} tools=$REPO/target/clients; PATH=$PATH:$tools/node_modules/.bin; {script}"#
    ));
}

#[test]
#[ignore = "sweep"]
fn the_python_package_of_6edffc8_works() {
    with_source_of(
        "6edffc8",
        r#"export PYTHONPATH=$old/clients/python/src PYTHONDONTWRITEBYTECODE=1 ISX_BIN=$(dirname "$(command -v isxd)")
           "$tools"/bin/python -c 'import isx; print(isx.__file__)' | grep -F "$old"
           "$tools"/bin/pytest -p no:cacheprovider "$old"/tests/cluster/http/packages/test_{python,handlers}.py"#,
    );
}

#[test]
#[ignore = "sweep"]
fn the_typescript_package_of_6edffc8_works() {
    let release = Release::named("6edffc8");
    let generate = |flags: &str| format!("{:?} client generate --lang typescript {flags}", release.path("isxctl"));
    with_source_of(
        "6edffc8",
        &format!(
            r#"trap 'isxctl dev down' EXIT; isxctl dev up --presplit 3; tests=$old/tests/cluster/http/packages
               for service in advertiser free; do isxctl service create $service; done
               for service in batch tally; do isxctl service create $service --schema "$tests"/$service.toml; done
               isxctl schema apply --yes -f"$old"/examples/schemas/{{advertiser,campaign,profile}}.toml
               mkdir node_modules; ln -s "$tools"/node_modules/{{@types,smol-toml,undici-types}} node_modules
               cp -r "$old"/clients/typescript node_modules/isx-client; tsc --project node_modules/isx-client
               cp "$tests"/typed.ts .; echo '{{"type":"module"}}' > package.json
               {} > schema.ts; {} > standalone.ts
               tsc --strict --skipLibCheck --module nodenext --target es2022 --lib es2023 --types node typed.ts
               node typed.js '[]'"#,
            generate("--package"),
            generate(""),
        ),
    );
}

/// Runs the release's example applications, with its `isxctl`, on a cluster that it founded and that now runs this build.
fn runs_the_applications_of_6edffc8(level: u32) {
    let old_programs = Release::named("6edffc8").path("");
    with_source_of(
        "6edffc8",
        &format!(
            r#"trap 'isxctl dev down' EXIT; set -o pipefail; released() {{ PATH={old_programs:?}:$PATH "$@"; }}
               released isxctl dev up; await serving; isxctl dev down; isxctl dev up; await serving
               [ {level} = 2 ] || isxctl upgrade finalize --confirm dev --timeout 60s
               [ "$(isxctl upgrade status -o plain --columns ACTIVE | sort -u)" = {level} ]
               cp -r "$old"/examples/apps/* .; export PYTHONPATH=$old/clients/python/src PYTHONDONTWRITEBYTECODE=1
               for app in bank orders; do ln -s "$tools" $app/.venv; done
               says 'total before: 800, after: 800' released bank/run
               says 'charges: 7 captured, 3 voided' released orders/run

               mkdir ads/node_modules; ln -s "$tools"/node_modules/{{.bin,@types,smol-toml,undici-types}} ads/node_modules
               cp -r "$old"/clients/typescript ads/node_modules/isx-client; tsc --project ads/node_modules/isx-client
               PATH={old_programs:?}:$PATH PORT=0 ads/run > ads.log & server=$!; trap 'kill $server; isxctl dev down' EXIT
               await 'grep ^Listening ads.log'; ads=$(grep -om1 'http://[^ ]*' ads.log)
               await 'shown=$(curl -fsX POST $ads/show/hiking | grep -o "/click/[^\"]*")'
               says confirmed curl -fsX POST "$ads$shown"
               isxctl entity ad patch boots --set ends_at=2020-01-01T00:00:00Z; await 'grep "boots: ended" ads.log'
               says ends_at curl -fsX POST $ads/extend/boots
               if finding PARKED; then exit 1; fi"#
        ),
    );
}

#[test]
#[ignore = "sweep"]
fn the_applications_of_6edffc8_work_at_level_2() {
    runs_the_applications_of_6edffc8(2);
}

#[test]
#[ignore = "sweep"]
fn the_applications_of_6edffc8_work_at_level_3() {
    runs_the_applications_of_6edffc8(3);
}
