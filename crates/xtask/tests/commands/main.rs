//! Runs the program `xtask` on a tiny workspace.
mod project;

use project::Project;

const ALL: [&str; 4] = ["list", "one", "two", "three"];
const STATE: &str = "src/state/src/lib.rs";
const RECORD: &str = "tests/sweep.txt";
const MUTANTS: &str = "tests/mutants/all.txt";

#[test]
fn a_killed_sweep_resumes_and_a_complete_one_builds_nothing() {
    let project = Project::new();
    let killed = project.xtask("sweep windows", &[("HOOK", "[[ $ran != two ]] || kill -9 $PPID")]);
    assert_eq!(killed.code, None);
    let status = project.passes("sweep windows --status");
    assert!(
        status
            .shows(0, "  passed one\n  never  three\n  never  two\n")
            .ran
            .is_empty()
    );
    assert_eq!(project.passes("sweep windows").ran, ["list", "two", "three"]);
    assert!(!project.read(RECORD).contains("dirty"));
    project.commit();
    assert!(project.passes("sweep windows").ran.is_empty());
    assert_eq!(project.passes("sweep windows --again").ran, ALL);
}

#[test]
fn chosen_parts_count_towards_their_area() {
    let project = Project::new();
    assert_eq!(project.passes("sweep windows --part tw").ran, ["list", "two"]);
    assert_eq!(project.passes("sweep windows").ran, ["list", "one", "three"]);
    project
        .xtask("sweep windows --part four", &[])
        .shows(1, "no part's name contains `four`");
    project.xtask("sweep --part two", &[]).shows(2, "not a valid command");
}

#[test]
fn only_a_changed_input_invalidates_a_pass() {
    let project = Project::new();
    project.passes("sweep windows");
    for path in ["docs/page.md", "src/ctl/src/lib.rs", "tests/cluster/new.rs"] {
        project.write(path, "changed");
    }
    assert!(project.passes("sweep windows").ran.is_empty());
    for (path, text) in [
        (STATE, r#"read("docs/page.md")"#),
        ("docs/page.md", "again"),
        ("unknown", ""),
    ] {
        project.write(path, text);
        project.passes("sweep windows --status").shows(0, "stale  one");
        assert_eq!(project.passes("sweep windows").ran, ALL, "{path}");
    }
    assert!(project.read(RECORD).contains("-dirty"));
    std::fs::remove_file(project.path("docs/page.md")).unwrap();
    assert_eq!(project.passes("sweep windows").ran, ALL);
}

#[test]
fn a_failure_replaces_a_pass_and_the_other_parts_still_run() {
    let project = Project::new();
    project.passes("sweep windows");
    let failed = project.xtask("sweep windows --again", &[("HOOK", "[[ $ran != two ]] || exit 101")]);
    assert_eq!(failed.shows(1, "1 of 3 parts failed: two").ran, ALL);
    project.passes("sweep windows --status").shows(0, "failed two");
    assert_eq!(project.passes("sweep windows").ran, ["list", "two"]);
}

#[test]
fn a_record_that_lost_a_line_is_incomplete() {
    let project = Project::new();
    project.passes("sweep windows");
    project.write(RECORD, project.read(RECORD).trim_end().rsplit_once('\n').unwrap().0);
    assert_eq!(project.passes("sweep windows").ran, ["list", "two"]);
}

#[test]
fn nothing_passes_that_was_not_tested() {
    let project = Project::new();
    let undone_edit = format!("[[ $ran != one ]] || (mv {STATE} old; cp old {STATE}; rm old)");
    for (variable, code, text) in [
        (
            ("HOOK", undone_edit.as_str()),
            1,
            "src/state/src/lib.rs changed during the sweep",
        ),
        (
            ("HOOK", "[[ $ran != list ]] || touch new"),
            1,
            "new changed during the sweep",
        ),
        (("TESTS", ""), 1, "matches `sweep::windows`"),
        (("PASSED", "0"), 1, "no test ran"),
        (("ISX_SIM_SEEDS", "1"), 0, "ISX_SIM_SEEDS is set"),
    ] {
        project.xtask("sweep windows", &[variable]).shows(code, text);
        assert!(!project.read(RECORD).contains("passed"), "{variable:?}");
    }
    project.passes("sweep windows");
    assert_eq!(project.xtask("sweep windows", &[("ISX_SEED", "1")]).ran, ALL);
}

#[test]
fn a_record_that_is_being_written_is_no_input() {
    let project = Project::new();
    let writing = ("HOOK", "touch tests/sweep.partial");
    project.xtask("sweep windows", &[writing]).shows(0, "3 passed now");
}

#[test]
fn a_timed_search_always_runs() {
    let project = Project::new();
    project.passes("sweep sim");
    let hook = ("HOOK", r#"[[ $ran == list || $ISX_SWEEP_MINUTES == 120 ]] || exit 1"#);
    let timed = project.xtask("sweep --hours 2 sim", &[hook]);
    timed.shows(0, "sim: 1 passed now, 4 passed earlier");
}

#[test]
fn each_profile_has_its_own_results() {
    let project = Project::new();
    let hook = (
        "HOOK",
        r#"[[ $ARGUMENTS == *"--profile fast --workspace"* ]] || exit 1"#,
    );
    project.xtask("sweep cluster --profile fast", &[hook]).shows(0, "");
    assert!(project.read(RECORD).contains("\ncluster fast passed "));
    assert_eq!(project.passes("sweep cluster").ran, ALL);
    assert!(project.passes("sweep cluster --profile fast").ran.is_empty());
}

#[test]
fn a_diff_picks_areas() {
    let project = Project::new();
    let picked = || {
        let text = project.passes("sweep --changed HEAD --status").text;
        Vec::from_iter(
            text.lines()
                .filter_map(|line| Some(line.strip_prefix("picked ")?.split_once(':')?.0)),
        )
        .join(" ")
    };
    assert_eq!(picked(), "");
    project.write("docs/page.md", "changed");
    assert_eq!(
        project
            .passes("sweep --changed HEAD")
            .shows(0, "package: docs/page.md changed")
            .ran,
        ["package"]
    );
    project.write("src/ctl/src/lib.rs", "changed");
    assert_eq!(picked(), "cluster backup upgrade deploy fuzz http package");
    project.commit();
    project.write("tests/sim/new.rs", "");
    assert_eq!(picked(), "sim windows fleet mutants package");
    project.write("unknown", "");
    assert_eq!(picked().split(' ').count(), 12);
}

#[test]
fn a_mutant_is_tried_with_its_last_seed_first() {
    let project = Project::new();
    assert_eq!(project.passes("mutants A").ran[1..], ["A:1", "A:2", "A:3", ":3"]);
    assert_eq!(project.passes("mutants A").ran[1..], ["A:3", ":3"]);
    let missed = project
        .xtask("mutants A", &[("FINDS", "4")])
        .shows(0, "seed 4 in run 4");
    assert_eq!(missed.ran[1..], ["A:3", "A:1", "A:2", "A:4", ":4"]);
    assert!(
        project
            .read(MUTANTS)
            .starts_with("mutant A: a bug\nrun Faults: S1 LIN\nseed 4\nfile")
    );
    project
        .passes("sweep mutants")
        .shows(0, "1 passed now, 1 passed earlier");
    assert!(project.passes("sweep mutants").ran.is_empty());
    assert!(!project.read(RECORD).contains("dirty"));
}

#[test]
fn a_diff_picks_mutants() {
    let project = Project::new();
    project.passes("sweep mutants");
    project.passes("mutants --changed HEAD").shows(0, "picked 0 of 2");
    project.replace(MUTANTS, "B: a bug", "B: another bug");
    let status = project.passes("sweep mutants --status");
    status.shows(0, "passed A Faults S1 LIN\n  stale  B");
    project
        .passes("mutants --changed HEAD")
        .shows(0, "B: its record changed\npicked 1 of 2");
    project.commit();
    project.replace(STATE, "second", "third");
    let changed = project.passes("mutants --changed HEAD");
    assert_eq!(
        changed.shows(0, "A: src/state/src/lib.rs changed").ran[1..],
        ["A:3", ":3"]
    );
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
    rejects("sweep --changed nowhere", 1, "cannot find the commit `nowhere`");
    rejects("mutants --changed --output=x", 1, "cannot find the commit");
    rejects("sweep --hours 0", 1, "--hours takes a positive number");
    rejects("sweep sim --profile fast", 1, "does not apply");
    rejects(
        "sweep --status --profile swep",
        1,
        "`swep` is not the name of a profile",
    );
    rejects("mutants C", 1, "no such mutant");
    rejects("quick -p state", 1, "`state` is not a package");
    rejects("quick apply", 1, "no package with unit tests is edited");
    for arguments in [
        "",
        "sweep sim http",
        "sweep --changed",
        "sweep --status --again",
        "quick --again",
    ] {
        rejects(arguments, 2, "usage:");
    }
    project.write(RECORD, "<<<<<<< HEAD\n");
    rejects("sweep", 1, "tests/sweep.txt:1: a merge conflict");
    rejects("mutants", 1, "tests/sweep.txt:1: a merge conflict");
    project.write(RECORD, "");
    std::fs::remove_dir_all(project.path(".git")).unwrap();
    rejects("sweep windows", 1, "not a git repository");
    rejects("quick", 1, "not a git repository");
}
