//! Each rule at each entry point.
use std::collections::BTreeSet;

use clap::CommandFactory as _;

use crate::support::Sandbox;

/// A line that writes `campaign/$key`, what stands before and after the document in its input, and its exit code for a bad one.
/// `$dry` is a flag or nothing.
const WRITES: [(&str, &str, &str, i32); 11] = [
    ("isxctl campaign put $key -f - $dry", "", "", 17),
    ("isxctl campaign patch $key --merge - $dry", "", "", 17),
    ("isxctl campaign commit $key -f - $dry", r#"{"put":"#, "}", 17),
    (
        "isxctl batch -f - $dry",
        r#"{"op":"put","service":"campaign","key":"KEY","document":"#,
        "}",
        17,
    ),
    (
        "isxctl batch -f - $dry",
        r#"{"op":"commit","service":"campaign","key":"KEY","commit":{"put":"#,
        "}}",
        17,
    ),
    ("isxctl campaign import - $dry", r#"{"key":"KEY","document":"#, "}", 10),
    ("isxctl campaign import - $dry", "isx.key\tisx.other\nKEY\t", "", 10),
    ("http PUT campaign/$key", "", "", 22),
    ("http PATCH campaign/$key", "", "", 22),
    ("http POST campaign/$key/commit", r#"{"put":"#, "}", 22),
    (
        "http POST _batch",
        r#"{"items":[{"entity":"campaign/KEY","commit":{"put":"#,
        "}}]}",
        22,
    ),
];

const HTTP: &str = r#"http() { curl -sK dev/curl --fail-with-body -X $1 --json @- "https://isx.internal/v1/$2${dry:+?dryRun=true}"; }"#;

#[test]
#[ignore = "slow"]
fn every_way_in_refuses_the_same_documents() {
    let home = Sandbox::with_nodes(1, "");
    let deep = format!("{}1{}", r#"{"a":"#.repeat(65), "}".repeat(65));
    let large = format!(r#"{{"a":"{}"}}"#, "x".repeat(1 << 20));
    let rules: [(&str, &[&str]); 5] = [
        (r#"{"a":1,"a":2}"#, &["occurs twice"]),
        (r#"{"a":1,}"#, &["a comma before `}`"]),
        (r#"{"a":1e999}"#, &["out of range"]),
        (&deep, &["64 deep"]),
        (&large, &["1048576", "1 MiB"]),
    ];
    let mut wrong = Vec::new();
    for (key, (line, before, after, refusal)) in WRITES.into_iter().enumerate() {
        let send = |document: &str, dry: &str| {
            std::fs::write(
                home.path("input"),
                before.replace("KEY", &key.to_string()) + document + after,
            )
            .unwrap();
            home.run(&format!("{HTTP}; key={key} dry={dry}; {line} < input"))
                .merged()
        };
        let stored = || home.sh(&format!("isxctl campaign get {key} -o plain"));
        home.sh(&format!("isxctl campaign put {key} --data {{}}"));
        for ((document, causes), dry) in rules.iter().flat_map(|rule| [(rule, ""), (rule, "--dry-run")]) {
            let (code, said) = send(document, dry);
            let says_unchanged = said.contains("nothing was changed") || said.contains("not-applied");
            if code != refusal || !causes.iter().any(|cause| said.contains(cause)) || !says_unchanged {
                wrong.push(format!("{line} {before} {dry}: {causes:?}: exit {code}: {said:.400}"));
            }
        }
        assert_eq!(
            (send(r#"{"a":1.50}"#, "--dry-run").0, stored().trim()),
            (0, "{}"),
            "{line}"
        );
        assert_eq!(
            (send(r#"{"a":1.50}"#, "").0, stored().trim()),
            (0, r#"{"a":1.50}"#),
            "{line}"
        );
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_delete_needs_the_name_of_a_protected_context() {
    let home = Sandbox::with_nodes(1, "");
    let message = r#"{"send":[{"to":"campaign/z","action":"delete"}]}"#;
    let timer = r#"{"timers":[{"name":"t","action":"delete","afterSeconds":0}]}"#;
    let batch =
        |key: &str, rest: &str| format!(r#"batch -f - <<< '{{"service":"campaign","key":"{key}","op":{rest}}}'"#);
    let put = "isxctl campaign put z --data {}";
    home.sh(&format!(
        "{put}; isxctl {}; isxctl campaign put y --data {{}}; isxctl context refresh dev --protect",
        batch("z", r#""delete""#)
    ));
    for line in [
        "campaign delete z".to_owned(),
        r#"campaign commit z --data '{"delete":true}'"#.to_owned(),
        "campaign send y --to campaign/z --action delete".to_owned(),
        format!("campaign commit y --data '{message}'"),
        batch("z", r#""delete""#),
        batch("z", r#""commit","commit":{"delete":true}"#),
        batch("y", &format!(r#""commit","commit":{message}"#)),
        format!("campaign commit z --data '{timer}'"),
        batch("z", &format!(r#""commit","commit":{timer}"#)),
        "campaign put z --data {} --ttl 1s".to_owned(),
        "campaign patch z --ttl 1s".to_owned(),
        r#"campaign commit z --data '{"ttlSeconds":1}'"#.to_owned(),
        batch("z", r#""commit","commit":{"ttlSeconds":1}"#),
        r#"schema apply -f - <<< 'service = "campaign"
            accept = [{ on = "delete", from = "campaign" }]
            timer.t = { cron = "* * * * * *", call = "delete" }'"#
            .to_owned(),
    ] {
        home.sh(&format!(
            "{put}; fails 13 'confirm dev' isxctl {line} --yes; isxctl {line} --dry-run; isxctl campaign get z
            isxctl {line} --confirm dev; await '! isxctl campaign get z'"
        ));
    }
    home.sh(&format!(
        "isxctl schema apply -f - --allow-breaking <<< 'service = \"campaign\"'
        for _ in new again; do isxctl campaign put z --data {{}} --ttl 1h; done; isxctl {}
        fails 13 'confirm dev' isxctl campaign patch z --ttl 1m",
        batch("z", r#""put","document":{},"ttlSeconds":7200"#)
    ));
}

/// The options that name a file to be written.
const OUTPUTS: [&str; 5] = ["bundle", "out", "plan_out", "rejects", "svg"];

/// Values for the other arguments that a command requires, by their ids.
fn value(id: &str) -> &'static str {
    match id {
        "shard" => "s-2",
        "node" => "n1",
        "keep" => "1",
        "survivors" => "halted/dev/n1/isxd.toml",
        "endpoint" => "$(sed -n 's/^listen = \"\\(.*\\)\"/\\1/p;T;q' dev/n1/isxd.toml)",
        "ca" => "dev/ca.pem",
        "ca_key" => "dev/ca.key",
        "certificate" => "dev/admin.pem",
        "key" => "dev/admin.key",
        "new_key_file" => "new.key",
        "from" | "to" => "backups",
        _ => "x",
    }
}

/// A command line for each argument in the tree that names a file to be read. `$big` is that file.
fn file_arguments(command: &clap::Command, path: &str, lines: &mut BTreeSet<String>) {
    let is_input = |arg: &&clap::Arg| {
        arg.get_value_names().is_some_and(|names| names[0] == "FILE") && !OUTPUTS.contains(&arg.get_id().as_str())
    };
    for input in command.get_arguments().filter(is_input) {
        let words = command
            .get_arguments()
            .filter(|arg| {
                // These are required unless another argument takes their place.
                let is_alternative =
                    ["from", "keep", "survivors"].contains(&arg.get_long().unwrap_or(arg.get_id().as_str()));
                arg.is_required_set() || *arg == input || is_alternative
            })
            .map(|arg| {
                let flag = arg.get_long().map(|long| format!("--{long} ")).unwrap_or_default();
                flag + if arg == input {
                    "$big"
                } else {
                    value(arg.get_id().as_str())
                }
            });
        // `context add` takes its endpoint from a global option.
        let path = if path.ends_with("context add") {
            format!("{path} --endpoint {}", value("endpoint"))
        } else {
            path.to_owned()
        };
        lines.insert(format!("{path} {}", Vec::from_iter(words).join(" ")));
    }
    // `entity` and `profile` have the verbs of `campaign`.
    for below in command
        .get_subcommands()
        .filter(|below| !["entity", "profile"].contains(&below.get_name()))
    {
        file_arguments(below, &format!("{path} {}", below.get_name()), lines);
    }
}

#[test]
#[ignore = "slow"]
fn oversize_files_are_refused_within_512_mb() {
    let home = Sandbox::with_nodes(1, "");
    let mut lines = BTreeSet::from(
        [
            "isxd check-config --config $big",
            "isxd join --token-file $big --name n4 --listen 127.0.0.1:9 --dir n4",
            "isxctl cert revoke $big",
            "ISX_CONFIG=$big isxctl status",
        ]
        .map(str::to_owned),
    );
    file_arguments(&isx_ctl::Cli::command(), "isxctl", &mut lines);
    assert!(lines.len() > 25, "{lines:#?}");
    home.sh(
        r#"ISX_CONFIG=halted.toml isxctl dev up --nodes 1 --dir halted/dev; isxctl dev down --dir halted/dev
        isxctl backup create --to backups; umask 077; truncate -s 2G zeros; printf '{"a":"' > record; truncate -s 2G record
        printf %064d 1 > new.key"#,
    );
    let mut wrong = Vec::new();
    for (line, big) in lines.iter().flat_map(|line| [(line, "zeros"), (line, "record")]) {
        let (code, said) = home.run(&format!("ulimit -d 500000; big={big}; {line}")).merged();
        let is_clear = (said.contains("limit of") || said.contains("it is not text"))
            && (line.starts_with("isxd") || said.contains("nothing was changed"));
        if !(1..=78).contains(&code) || !is_clear {
            wrong.push(format!("{line} ({big}): exit {code}: {said:.300}"));
        }
    }
    println!("{} entry points", lines.len());
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
