//! Runs the program `xtask` on a tiny workspace.
mod project;

use project::Project;

const ALL: [&str; 4] = ["list", "one", "two", "three"];
const STATE: &str = "src/state/src/lib.rs";
const SIMULATION: &str = "seeds::sweep::full_runs_of_each_kind_pass";
const MUTANTS: &str = "tests/mutants/all.txt";
const TWO_FAILS: (&str, &str) = ("HOOK", "[[ $ran != two ]] || exit 101");

fn sorted(mut lines: Vec<String>) -> Vec<String> {
    lines.sort();
    lines
}

#[test]
fn a_killed_sweep_resumes_and_a_complete_one_starts_over() {
    let project = Project::new();
    let killed = project.xtask("sweep windows", &[("HOOK", "[[ $ran != two ]] || kill -9 $PPID")]);
    assert_eq!(killed.code, None);
    let resumed = project.passes("sweep windows");
    assert_eq!(
        resumed.shows(0, "2 passed now, 1 passed earlier").ran,
        ["list", "two", "three"]
    );
    assert_eq!(project.passes("sweep windows").ran, ALL);
}

#[test]
fn a_failed_part_stops_no_other_and_is_repeated() {
    let project = Project::new();
    let failed = project.xtask("sweep windows", &[TWO_FAILS]);
    assert_eq!(failed.shows(1, "1 of 3 parts failed: two").ran, ALL);
    assert_eq!(project.xtask("sweep windows", &[TWO_FAILS]).ran, ["list", "two"]);
    assert_eq!(project.xtask("sweep windows --again", &[TWO_FAILS]).ran, ALL);
    project.write(STATE, "first and fixed");
    assert_eq!(project.passes("sweep windows").ran, ["list", "two"]);
}

#[test]
fn chosen_parts_and_shrunken_runs_neither_use_nor_change_the_progress() {
    let project = Project::new();
    project.xtask("sweep windows", &[TWO_FAILS]).shows(1, "failed");
    assert_eq!(project.passes("sweep windows --part o").ran, ["list", "one", "two"]);
    let shrunken = project.xtask("sweep windows", &[("ISX_SEED", "1")]);
    assert_eq!(shrunken.shows(0, "ISX_SEED is set").ran, ALL);
    assert_eq!(project.passes("sweep windows").ran, ["list", "two"]);
}

#[test]
fn nothing_passes_that_was_not_tested() {
    let project = Project::new();
    for (arguments, variable, text) in [
        ("sweep windows", ("TESTS", ""), "matches `--ignored sweep::windows`"),
        ("sweep windows", ("PASSED", "0"), "no test ran"),
        (
            "sweep windows --part four",
            ("PASSED", "1"),
            "no part's name contains `four`",
        ),
        ("check", ("PASSED", "0"), "no test ran"),
        ("mutants A", ("FINDS", "0"), "500 runs of Faults did not break S1 LIN"),
    ] {
        project.xtask(arguments, &[variable]).shows(1, text);
    }
}

#[test]
fn a_timed_search_always_runs() {
    let project = Project::new();
    project.xtask("sweep sim", &[TWO_FAILS]).shows(1, "1 of 5 parts failed");
    let hook = ("HOOK", "[[ $ran != search || $ISX_SWEEP_MINUTES == 120 ]] || exit 1");
    let timed = project.xtask("sweep --hours 2 sim", &[hook]);
    timed.shows(0, "sim: 2 passed now, 3 passed earlier");
}

#[test]
fn each_profile_has_its_own_progress() {
    let project = Project::new();
    let hook = r#"[[ $ARGUMENTS == *"--profile fast --workspace"* && $ran != two ]] || exit 1"#;
    let failed = project.xtask("sweep cluster --profile fast", &[("HOOK", hook)]);
    failed.shows(1, "1 of 3 parts failed");
    project.passes("sweep cluster").shows(0, "3 passed now");
    assert_eq!(project.passes("sweep cluster --profile fast").ran, ["list", "two"]);
}

#[test]
fn two_process_tests_run_at_a_time_unless_they_measure_latency() {
    let project = Project::new();
    // `one` and `two` each wait until the other has started.
    let hook = r#"case $ran in one | two)
        timeout 60 sh -c 'until grep -qx one "$LOG" && grep -qx two "$LOG"; do sleep 0.01; done' || exit 1
        echo end >> "$LOG" ;;
    esac"#;
    let variables = [("HOOK", hook), ("TESTS", "sweep::distance::far one two")];
    let ran = project.xtask("sweep cluster", &variables).shows(0, "3 passed now").ran;
    assert_eq!(ran[3..], ["end", "end", "sweep::distance::far"]);
}

#[test]
fn a_mutant_is_tried_with_its_last_seed_first() {
    let project = Project::new();
    assert_eq!(project.passes("mutants A").ran[1..], ["A:1", "A:2", "A:3", ":3"]);
    assert_eq!(project.passes("mutants A").ran[1..], ["A:3", ":3"]);
    let missed = project
        .xtask("mutants A", &[("FINDS", "7")])
        .shows(0, "seed 7 in run 7");
    assert_eq!(missed.ran[1..], ["A:3", "A:1", "A:2", "A:4", "A:5", "A:6", "A:7", ":7"]);
    let record = "mutant A: a bug\nrun Faults: S1 LIN\nseed 7\nfile";
    assert!(project.read(MUTANTS).starts_with(record));
    project.passes("mutants A B").shows(0, "2 checks passed");
    project.passes("sweep mutants").shows(0, "2 passed now");
}

#[test]
fn a_check_picks_the_mutants_and_the_model_by_what_changed() {
    let project = Project::new();
    // New seeds in the records are no change.
    project.passes("mutants");
    let unchanged = project.passes("check").shows(0, "picked 0 of 2");
    assert_eq!(unchanged.shows(0, "left out: the model").ran[1..], [SIMULATION]);
    project.replace(MUTANTS, "B: a bug", "B: another bug");
    project.passes("check").shows(0, "B: its record changed\npicked 1 of 2");
    project.commit();

    project.git("checkout --quiet -b topic");
    project.replace(STATE, "second", "third");
    project.commit();
    let ran = project.passes("check").shows(0, "A: src/state/src/lib.rs changed").ran;
    // One build serves the simulation and the mutants.
    assert!(
        ran[0].starts_with("build") && ran[1..] == [SIMULATION, "A:3", ":3"],
        "{ran:?}"
    );
    project.write("tests/model/new.rs", "");
    let model = project.passes("check --since HEAD").shows(0, "picked 0 of 2");
    assert!(model.shows(0, "passed: 1 of 1 model").ran[2].contains("tests/model/Cargo.toml"));
}

#[test]
fn a_check_simulates_new_seeds_and_can_repeat_them() {
    let project = Project::new();
    let hook = (
        "HOOK",
        r#"[[ $ran != seeds::* ]] || echo "$ISX_SIM_FIRST $ISX_CHECK_SECS [$ISX_MUTANT]" >> "$LOG""#,
    );
    let settings = |arguments| {
        let mut outcome = project.xtask(arguments, &[hook, ("ISX_MUTANT", "A")]);
        let settings = outcome.ran.pop().unwrap();
        outcome.shows(
            0,
            &format!("the first seed is {}\n", settings.split(' ').next().unwrap()),
        );
        settings
    };
    assert_ne!(settings("check"), settings("check"));
    assert_eq!(settings("check --seed 77"), "77 600 []");

    project.replace(STATE, "second", "third");
    let failed = project.xtask("check --seed 77", &[("HOOK", "[[ $ran != seeds::* ]] || exit 101")]);
    let failed = failed.shows(1, "cargo xtask check --since HEAD --seed 77\n");
    failed.shows(1, "passed: 1 of 1 checks of mutants");
}

#[test]
fn a_check_runs_the_named_process_tests() {
    let project = Project::new();
    let ran = project
        .passes("check on wo one")
        .shows(0, "passed: 2 of 2 process tests")
        .ran;
    assert_eq!(sorted(ran[1..3].to_vec()), ["one", "two"]);
    let failed = project.xtask("check t", &[TWO_FAILS]);
    failed.shows(
        1,
        "FAILED: 1 of 2 process tests: cargo xtask check --since HEAD --profile dev two\n",
    );
    let mistyped = project.xtask("check one four", &[]);
    assert_eq!(
        mistyped.shows(1, "no test in tests/cluster matches `four`").ran,
        ["list"]
    );
}

#[test]
fn a_check_that_runs_out_of_time_names_what_is_left() {
    let project = Project::new();
    project.replace(STATE, "second", "third");
    let left = "NOT RUN: 1 of 1 checks of mutants: cargo xtask mutants A\n";
    let endless = ("HOOK", "[[ $ran != A:* ]] || exec sleep infinity");
    project.xtask("check --minutes 0.03", &[endless]).shows(3, left);
    let late = project.xtask("check --minutes 1e-9 one", &[]).shows(3, left);
    let late = late.shows(3, "NOT RUN: 1 of 1 process tests");
    assert_eq!(late.shows(3, "NOT RUN: the simulation").ran, ["list"]);
}

#[test]
fn quick_tests_what_was_edited() {
    let project = Project::new();
    project.write("src/ctl/src/lib.rs", "changed");
    let ran = project.passes("quick").shows(0, "left out: the scenarios").ran;
    assert_eq!(
        ran,
        ["test --package xtask --features xtask/unify --lib --package isx-ctl -- --quiet"]
    );
    let named = project
        .passes("quick -p isx-state apply")
        .shows(0, "tests of isx-state and the scenarios");
    assert!(
        named
            .ran
            .iter()
            .all(|line| line.contains("xtask/unify") && !line.contains("isx-ctl"))
    );
    assert!(named.ran[1].ends_with("isx-state -- --quiet apply") && named.ran[2].ends_with("scenarios::"));
    project
        .xtask("quick typo", &[("PASSED", "0")])
        .shows(1, "no quick test matches `typo`");
    project.xtask("quick", &[("HOOK", "exit 101")]).shows(1, "failed");
}

#[test]
fn mistakes_are_explained_and_run_nothing() {
    let project = Project::new();
    let rejects = |arguments, code, text| assert!(project.xtask(arguments, &[]).shows(code, text).ran.is_empty());
    rejects("sweep simulator", 1, "`simulator` is not an area");
    rejects("check --since nowhere", 1, "cannot find the commit `nowhere`");
    rejects("check --since --output=x", 1, "cannot find the commit");
    rejects("check --seed x", 1, "--seed takes a number");
    rejects("check --minutes 0", 1, "--minutes takes a positive number");
    rejects("sweep --hours 0", 1, "--hours takes a positive number");
    rejects("sweep sim --profile fast", 1, "does not apply");
    rejects("sweep --profile swep", 1, "`swep` is not the name of a profile");
    rejects("mutants A C", 1, "has no mutant `C`");
    rejects("quick -p state", 1, "`state` is not a package");
    rejects("quick apply", 1, "no package with unit tests is edited");
    for arguments in [
        "",
        "sweep sim http",
        "sweep --part two",
        "check --since",
        "quick --again",
    ] {
        rejects(arguments, 2, "usage:");
    }
    project.replace(STATE, "first", "other");
    rejects("check one", 1, "mutant A: `first` occurs 0 times");
    std::fs::remove_dir_all(project.path(".git")).unwrap();
    rejects("check", 1, "not a git repository");
    rejects("quick", 1, "not a git repository");
}
