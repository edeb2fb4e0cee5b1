//! A release's packages have left runs open in its `node.tar.gz`. The current packages finish them, with the release's copy of the
//! workflows. `inputs/workflows.py` describes the runs.
use serde_json::{Value, json};

use super::data::current_programs;
use super::http::admin_token;
use super::node::Node;
use super::release::{Release, output, read};

/// Starts a worker, ends what each run waits for, and prints the results.
const FINISH: &str = r#"
cp "$PINS"/workflows.* .
mkdir node_modules; ln -s "$REPO/clients/typescript" node_modules/isx-client
PHASE=current GATEWAY=http://$ISX_ENDPOINT $WORKER >&2 &
trap "kill -9 $!" EXIT
workflow() { isxctl --timeout 120s workflow "$@"; }
workflow signal $PREFIX-trip signal approve --data '"Ada"' >&2
workflow signal $PREFIX-leg leg arrive --data '"Rome"' >&2
workflow cancel $PREFIX-trip cancel >&2
for key in signal timer child step; do workflow result $PREFIX-trip $key -o plain; done
workflow result $PREFIX-trip cancel >&2 || true
isxctl entity $PREFIX-trip get cancel
"#;

fn finishes_the_runs(prefix: &str, worker: &str) {
    for release in Release::all().into_iter().filter(Release::is_since_0_3) {
        let mut node = Node::unpack(&release, current_programs());
        node.start_on_tcp();
        let mut script = node.shell(FINISH);
        script.env("PINS", release.path("")).env("TOKEN", admin_token(&node));
        let printed = output(script.env("PREFIX", prefix).env("WORKER", worker));
        let printed = serde_json::Deserializer::from_slice(&printed).into_iter();
        let printed: Vec<Value> = printed.map(|value| value.expect("JSON")).collect();

        // The interrupted step runs again, and returns its idempotency key.
        let key = read(node.path(&format!("{prefix}-step-key")));
        let middles = [
            json!("Ada"),
            json!("awake"),
            json!(["depart by released", "Rome"]),
            json!(key),
        ];
        for (result, middle) in printed[..4].iter().zip(middles) {
            let before = ["flight", "hotel", "car", "visa", "insure"].map(|step| format!("{step} by released"));
            assert_eq!(*result, json!([before, middle, "pay by current"]));
        }
        assert_eq!(printed[4]["document"]["state"], "cancelled");

        let steps = read(node.path(&format!("{prefix}-current-steps")));
        let mut steps = Vec::from_iter(steps.lines());
        steps.sort_unstable();
        assert_eq!(
            steps,
            ["cancel undo", "child pay", "signal pay", "step pay", "timer pay"]
        );
    }
}

#[test]
#[ignore = "needs `.ci/clients build`"]
fn the_python_package_finishes_released_runs() {
    finishes_the_runs("py", "python3 workflows.py");
}

#[test]
#[ignore = "needs `.ci/clients build`"]
fn the_typescript_package_finishes_released_runs() {
    finishes_the_runs("ts", "node workflows.mjs");
}
