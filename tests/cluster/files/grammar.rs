//! The same path or condition has the same meaning on every way in, or is refused on all of them.
use serde_json::{Value, json};

use crate::support::{Cluster, Sandbox, test, variable};
use isx::protocol::commit::Commit;
use isx::protocol::id::RequestId;
use isx::protocol::request::Request;
use isx::protocol::schema::bundle::NewSchema;
use isx::protocol::timer::{Schedule, Timer};

const SCHEMA: &str = r#"service = "order"
[fields]
id = { type = "string", index = true }
name.type = "string"
status.type = "string"
n.type = "integer"
gone.type = "integer"
tags = { type = "list", items.type = "string" }
lines = { type = "list", items = { type = "object", fields.qty.type = "integer" } }
visits = { type = "map", items.type = "integer" }
"#;
const DOCUMENT: &str = r#"{"id":"a","name":"O'Neil and n > 0","status":"closed","n":5,"tags":["tv"],"lines":[{"qty":1}],"visits":{"example.org":2}}"#;

/// A path, an operator, the spellings of a value, and whether `DOCUMENT` satisfies that.
const COMPARISONS: [(&str, &str, &[&str], bool); 12] = [
    ("status", "=", &["closed", "'closed'", "\"closed\""], true),
    ("status", "!=", &["closed", "'closed'", "\"cl\\u006fsed\""], false),
    ("name", "=", &["'O''Neil and n > 0'", "\"O'Neil and n > 0\""], true),
    ("name", "<", &["A", "''"], false),
    ("n", ">", &["0", "4"], true),
    ("n", "<=", &["4", "-1"], false),
    ("lines[0].qty", ">=", &["1"], true),
    ("visits[\"example.org\"]", "=", &["3"], false),
    ("tags", "contains", &["tv", "'tv'"], true),
    ("tags", "lacks", &["tv", "\"tv\""], false),
    ("gone", "missing", &[""], true),
    ("gone", "exists", &[""], false),
];
const FOREIGN_JOINERS: [&str; 6] = [" or ", " OR ", " && ", " || ", ", ", "; "];
const FOREIGN_CONDITIONS: [&str; 7] = [
    "n == 5",
    "n <> 5",
    "n is null",
    "(n > 0)",
    "status != “x”",
    "status = 'x",
    "lines.0.qty != 9",
];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Meaning {
    Holds,
    Fails,
    Refused,
}

fn generate(rng: &mut fastrand::Rng) -> (String, Meaning) {
    let (mut text, mut holds, mut is_foreign) = (String::new(), true, false);
    for at in 0..rng.usize(1..=3) {
        if at > 0 {
            let is_other = rng.u8(..5) == 0;
            text += if is_other {
                rng.choice(FOREIGN_JOINERS)
            } else {
                rng.choice([" and ", " AND ", "  And "])
            }
            .unwrap();
            is_foreign |= is_other;
        }
        if rng.u8(..10) == 0 {
            return (text + rng.choice(FOREIGN_CONDITIONS).unwrap(), Meaning::Refused);
        }
        let (path, op, values, is_true) = rng.choice(COMPARISONS).unwrap();
        // In a query, `FIELD=TEXT` takes a string with its quotes. `quotes_without_spaces` tests that.
        let needs_space = op.starts_with(char::is_alphabetic) || op == "=" && ["status", "name"].contains(&path);
        let space = if needs_space || rng.bool() { " " } else { "" };
        text += format!("{path}{space}{op}{space}{}", rng.choice(values).unwrap()).trim_end();
        holds &= is_true;
    }
    let meaning = match (is_foreign, holds) {
        (true, _) => Meaning::Refused,
        (_, true) => Meaning::Holds,
        _ => Meaning::Fails,
    };
    (text, meaning)
}

/// Each way in for a condition. It prints `ISX-1240`, `is false` or nothing if that fails, and exits with an error if it is refused.
const WAYS: [&str; 8] = [
    r#"isxctl entity order patch a --if "$(< text)" --inc n=0 --dry-run"#,
    "isxctl entity order commit a -f commit --dry-run",
    r#"echo "{\"op\":\"commit\",\"service\":\"order\",\"key\":\"a\",\"commit\":$(< commit)}" | isxctl batch -f - --dry-run"#,
    "http --json @commit 'https://isx.internal/v1/order/a/commit?dryRun=true'",
    r#"http --json "{\"items\":[{\"entity\":\"order/a\",\"commit\":$(< commit)}]}" 'https://isx.internal/v1/_batch?dryRun=true'"#,
    r#"isxctl entity order list --where id=a --where "$(< text)" -o name"#,
    r#"http -G --data where=id=a --data-urlencode where@text -H 'accept: application/jsonl' https://isx.internal/v1/order"#,
    "isxctl schema apply -f schema --allow-breaking -q > /dev/null && isxctl entity order send a --to order/a --action test --wait children",
];

fn cluster() -> Sandbox {
    let home = Sandbox::with_nodes(1, "");
    std::fs::write(home.path("schema"), SCHEMA).unwrap();
    std::fs::write(home.path("document"), DOCUMENT).unwrap();
    home.sh(
        "isxctl service create order --replicas 1 --schema schema; isxctl entity order put a -f document
        isxctl campaign put a -f document; await delivered",
    );
    home
}

fn run(home: &Sandbox, line: &str) -> (i32, String) {
    home.run(&format!(
        r#"http() {{ curl -sK dev/curl --fail-with-body "$@"; }}; {line}"#
    ))
    .merged()
}

#[test]
#[ignore = "slow"]
fn a_condition_means_the_same_on_every_way_in() {
    let (home, seed) = (cluster(), variable("ISX_SEED", 1));
    let (mut rng, mut seen, mut wrong) = (fastrand::Rng::with_seed(seed), Vec::new(), Vec::new());
    for _ in 0..variable("ISX_CASES", 24) {
        let (text, meaning) = generate(&mut rng);
        let accept = format!(
            "[[accept]]\ncall = 'test'\nfrom = 'order'\nset.n = 5\nif = [{}]",
            json!(text)
        );
        for (file, content) in [
            ("text", text.clone()),
            ("commit", json!({"if": [text], "patch": {}}).to_string()),
            ("schema", format!("{SCHEMA}{accept}")),
        ] {
            std::fs::write(home.path(file), content).unwrap();
        }
        for way in WAYS {
            let found = match run(&home, way) {
                (_, said) if said.contains("ISX-1240") || said.contains("is false") || said.is_empty() => {
                    Meaning::Fails
                }
                (0, said) if !said.contains("ISX-") => Meaning::Holds,
                _ => Meaning::Refused,
            };
            wrong.extend((found != meaning).then(|| format!("{text}: {found:?}, not {meaning:?}, in {way}")));
        }
        seen.push(meaning);
    }
    assert!(wrong.is_empty(), "ISX_SEED={seed}\n{}", wrong.join("\n"));
    assert!(
        [Meaning::Holds, Meaning::Fails, Meaning::Refused]
            .iter()
            .all(|meaning| seen.contains(meaning))
    );
}

#[test]
#[ignore = "slow"]
fn a_path_means_the_same_on_every_way_in() {
    let home = cluster();
    let ways = [
        r#"isxctl campaign patch a --set "$(< text)=7" --return --dry-run -q -o jsonl"#,
        r#"isxctl campaign patch a --max "$(< text)=7" --return --dry-run -q -o jsonl"#,
        "isxctl campaign commit a -f commit --dry-run -q -o jsonl",
        "http --json @commit 'https://isx.internal/v1/campaign/a/commit?dryRun=true'",
    ];
    for (path, pointer) in [
        ("n", Some("/n")),
        ("lines[0].qty", Some("/lines/0/qty")),
        (r#"visits["example.org"]"#, Some("/visits/example.org")),
        ("visits.2026", Some("/visits/2026")),
        ("lines.0.qty", None),
        ("lines.qty", None),
        ("lines[1].qty", None),
        ("lines[-1]", None),
        ("n.x", None),
        ("$.n", None),
        ("n\u{a0}", None),
    ] {
        std::fs::write(home.path("text"), path).unwrap();
        let commit = json!({"ops": [{"op": "set", "path": path, "value": 7}], "return": true});
        std::fs::write(home.path("commit"), commit.to_string()).unwrap();
        let expected = pointer.map(|pointer| {
            let (mut document, (outer, name)) = (
                serde_json::from_str::<Value>(DOCUMENT).unwrap(),
                pointer.rsplit_once('/').unwrap(),
            );
            document.pointer_mut(outer).unwrap()[name] = json!(7);
            document
        });
        for way in ways {
            let (code, said) = run(&home, way);
            let found = (code == 0).then(|| serde_json::from_str::<Value>(&said).expect(&said)["document"].take());
            assert_eq!(found, expected, "{path} in {way}: {said}");
        }
    }
    home.sh(r#"fails 17 'write lines\[0\].qty' isxctl campaign patch a --if 'lines.0.qty != 9' --inc n=1
        says '^a	1	2$' isxctl campaign list --fields 'lines[0].qty,visits["example.org"]' -o plain --columns 'key,lines[0].qty,visits["example.org"]'
        says 'no listed entity has `nmae`' isxctl campaign list --fields nmae"#);
}

#[test]
fn quotes_without_spaces_are_part_of_a_text_but_never_hide_a_result() {
    cluster().sh(r#"
        list() { isxctl entity order list -o name --where "$@"; }
        for text in "id='a'" 'id="a"' id==a 'id= a'; do fails 17 'ambiguous; write `id = "a"`' list "$text"; done
        says '^$' list "id='b'"
        isxctl entity order put quoted --data "{\"id\":\"'a'\"}"; await delivered
        says '^quoted$' list "id='a'"
        says '^a$' list 'id=a and n>0'"#);
}

#[test]
fn a_continuation_belongs_to_one_listing_and_skips_nothing() {
    cluster().sh(r#"
        isxctl service create hashed --replicas 1 --key-order hashed
        for n in 1 2 3 4; do
            for service in order hashed; do isxctl entity $service put k$n --data "{\"id\":\"x\",\"n\":$((9 - n))}"; done
        done
        await delivered
        token() { isxctl entity $1 list "${@:2}" --limit 2 -o json | sed -n 's/.*"continue": "\(.*\)".*/\1/p'; }
        foreign() { fails 2 '' isxctl entity $1 list $3 --continue "$(token $1 $2)"; }
        for service in order hashed; do
            foreign $service '--prefix k' ''; foreign $service '--prefix k' '--prefix z'; foreign $service '--filter version=1' ''
            foreign $service '--sort version' '--sort -version'; foreign $service '--sort version' ''; foreign $service '' '--sort version'
        done
        foreign order '' '--prefix z'; foreign order '--where id=x --where n!=8' '--where id=x'
        next=$(curl -fsK dev/curl 'https://isx.internal/v1/hashed?prefix=k&limit=1' | sed -n 's/.*"continue":"\(.*\)".*/\1/p')
        fails 22 'ISX-1303' curl -sK dev/curl --fail-with-body "https://isx.internal/v1/hashed?continue=$next"

        next=$(token hashed --fields n --sort n)
        isxctl entity hashed delete k4 --yes
        diff <(isxctl entity hashed list --fields n --sort n --continue $next -o name) <(printf 'k2\nk1\n')"#);
}

#[test]
fn the_gateway_names_the_cause_before_it_reads_a_body() {
    cluster().sh(r#"
        fails 22 'ISX-1303.*%3E|%3E.*ISX-1303' curl -sK dev/curl --fail-with-body 'https://isx.internal/v1/order?where=id=a&where=n>=1'
        truncate -s 40M large
        says '^413 0$' curl -sK dev/curl -T large -H 'content-type: application/json' -o /dev/null -w '%{http_code} %{size_upload}' \
            --expect100-timeout 60 https://isx.internal/v1/order/b
        says '"items"' curl -sK dev/curl -m 60 -H 'accept: application/json, text/event-stream;q=0.1' https://isx.internal/v1/order"#);
}

#[test]
fn schedules_are_checked_and_shown_with_their_next_ticks() {
    cluster().sh(r#"
        set_timer() { isxctl campaign commit a --data '{"timers":[{"name":"t","action":"merge","cron":"'"$1"'"}]}' "${@:2}"; }
        for flag in --dry-run -q; do fails 17 'exceeds the 60 values' set_timer '*/90 * * * *' $flag; set_timer '0 12 * * ? *' $flag; done
        set_timer '0 9 1-7 * */7'
        ticks=$(isxctl campaign timers a -o json | sed -n '/nextTicks/,/]/s/.*"\(20.*\)".*/\1/p')
        [ "$(for tick in $ticks; do date -ud $tick +%u%H; done | xargs)" = '709 709 709' ]
        { echo 'handler.t = {}'; echo 'timer.t.cron = "cron(0 8 ? * 2 *)"'; cat schema; } > timed
        says 'timer.t +next (20[^ ]+T08:00:00Z,? ?){3}' isxctl schema check -f timed
        isxctl schema apply -f timed; says 'is the same' isxctl schema diff -f timed"#);
}

#[test]
#[ignore = "slow"]
fn a_restore_keeps_a_schedule_that_a_new_timer_could_not_have() {
    test(async {
        let cluster = Cluster::start();
        let timer = Timer::new("t", Schedule::cron("*/90 0 1 1 *", "UTC")).sending("merge", "{}");
        let commit = Commit::new().put("{}").restore_timer(timer, false);
        cluster.client().await.commit("campaign", "a", commit).await.unwrap();
        cluster.home.sh(r#"
            isxctl backup create --to backups; isxctl campaign delete a --yes
            isxctl restore run --from backups --only-missing --yes
            says '\*/90 0 1 1 \*' isxctl campaign timers a"#);
    });
}

#[test]
#[ignore = "slow"]
fn a_stored_condition_that_looks_misread_is_reported_until_it_is_applied_again() {
    test(async {
        let cluster = Cluster::start();
        let text = "service = 'campaign'\nfields = { s.type = 'string', n.type = 'integer' }\n\
                    accept = [{ call = 'c', from = 'campaign', if = ['s != closed and n > 0'], set.n = 1 }]";
        let (service, text) = ("campaign".to_owned(), text.to_owned());
        let request = Request::SetSchemas {
            schemas: vec![NewSchema {
                service,
                text,
                expected: 0,
            }],
            allow_breaking: true,
            because: String::new(),
            dry_run: false,
            id: RequestId::random(),
        };
        cluster.client().await.request(request).await.unwrap();
        cluster.home.sh(r#"
            reported() { { isxctl health || true; } | grep SCHEMA_MISREAD; }
            await reported
            isxctl schema show campaign > stored.toml
            says 'looks misread.*"closed and n > 0"' isxctl schema check -f stored.toml --with-cluster
            isxctl schema apply -f stored.toml --allow-breaking
            says '"n > 0"' isxctl schema show campaign
            await '! reported'"#);
    });
}
