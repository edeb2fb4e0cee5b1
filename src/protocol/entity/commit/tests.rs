use super::*;
use crate::path::Path;
use crate::schema::Document;

fn edit(document: &str, op: &str, path: &str, value: &str) -> Result<String, String> {
    let mut editor = Editor::new(Document::parse(document.as_bytes()).unwrap(), None);
    editor.apply(&Edit::new(op.parse()?, path.parse()?, value))?;
    Ok(String::from_utf8(editor.finish()?.into()).unwrap())
}

#[test]
fn operations_change_only_their_target() {
    for line in [
        r#"{"x":1.50,"a":1} inc a 2 {"x":1.50,"a":3}"#,
        r#"{} dec a.b 2 {"a":{"b":-2}}"#,
        r#"{"a":0.1} inc a 0.20 {"a":0.30}"#,
        r#"{"a":0.1} dec a 15e-2 {"a":-0.05}"#,
        r#"{"a":1e3} inc a 1E+2 {"a":1100}"#,
        r#"{"a":9007199254740992} inc a 1 {"a":9007199254740993}"#,
        r#"{"a":-1} dec a -9223372036854775808 {"a":9223372036854775807}"#,
        r#"{"a":[{"n":1},{"n":2}]} inc a[1].n 1 {"a":[{"n":1},{"n":3}]}"#,
        r#"{"a":{}} set a["x.]y"] null {"a":{"x.]y":null}}"#,
        r#"{"a":[1,2]} remove a[0] null {"a":[2]}"#,
        r#"{"a":[1]} remove a[5] null {"a":[1]}"#,
        r#"{} remove a.b null {}"#,
        r#"{"a":10} min a 9 {"a":9}"#,
        r#"{"a":10} max a 9 {"a":10}"#,
        r#"{} max a -1 {"a":-1}"#,
        r#"{"a":[1]} append a 1 {"a":[1,1]}"#,
        r#"{"a":[1]} add a 1.0 {"a":[1]}"#,
        r#"{} add a "x" {"a":["x"]}"#,
        r#"{"a":[1,2,1]} discard a 1 {"a":[2]}"#,
    ] {
        let words: Vec<_> = line.split(' ').collect();
        assert_eq!(
            edit(words[0], words[1], words[2], words[3]).as_deref(),
            Ok(words[4]),
            "{line}"
        );
    }
}

#[test]
fn impossible_operations_say_why() {
    for line in [
        r#"{"a":9223372036854775807} inc a 1 overflows a 64-bit"#,
        r#"{"a":-9223372036854775808} dec a 1 overflows a 64-bit"#,
        r#"{"a":1} inc a 1e300 38 digits"#,
        r#"{"a":0e-2000000000} inc a 0e-2000000000 38 digits"#,
        r#"{"a":"1"} inc a 1 "1" is not a number"#,
        r#"{"a":1} inc a null null is not a number"#,
        r#"{"a":1} set a.b 1 not an object"#,
        r#"{"a":1} append a 1 not a list"#,
        r#"{"a":[]} set a[0] 1 no item 0"#,
        r#"{"a":1} min a "x" cannot compare"#,
        r#"{} set a..b 1 no valid path"#,
        r#"{} set a[-1] 1 no valid path"#,
        r#"{} set /a/b 1 no valid path"#,
        r#"{} set [0] 1 start with a field"#,
    ] {
        let words: Vec<_> = line.splitn(5, ' ').collect();
        let error = edit(words[0], words[1], words[2], words[3]).unwrap_err();
        assert!(error.contains(words[4]), "{line}: {error}");
    }
}

#[test]
fn operations_keep_to_the_limits_of_documents_and_of_work() {
    let deep = "[".repeat(60) + &"]".repeat(60);
    assert!(edit("{}", "set", "a", &deep).is_ok());
    assert!(edit("{}", "set", "a.b.c.d.e.f", &deep).is_err());
    let long = format!("\"{}\"", "x".repeat(600_000));
    assert!(
        edit(&format!(r#"{{"a":{long}}}"#), "set", "b", &long)
            .unwrap_err()
            .contains("the limit is 1048576")
    );
    let many = format!(r#"{{"a":[{}1]}}"#, "1,".repeat(100));
    assert!(edit(&many, "add", "a", &long).unwrap_err().contains("16 MiB"));
}

#[test]
fn decimal_sums_equal_sums_of_cents() {
    let mut rng = fastrand::Rng::with_seed(1);
    let (mut cents, mut total) = (0, "0".to_owned());
    for _ in 0..2_000 {
        let amount = rng.i64(-200..200);
        cents += amount;
        total = decimal::add(&total, &format!("{amount}e-2"), 1).unwrap();
        assert_eq!(total, format!("{:.2}", cents as f64 / 100.0));
    }
}

#[test]
fn conditions_compare_values() {
    let document = r#"{"n":10,"s":"a b","tags":["tv"],"o":{"l":[1,{"x":true}]},"t":"2026-01-01T01:00:00+01:00"}"#;
    let holds = |text: &str, instants| text.parse::<Predicate>()?.holds(document, instants);
    for text in [
        "n=1e1",
        "n > 9",
        "n<=10",
        "s=a b",
        "tags contains tv",
        "o.l[1].x=true",
        "x!=1",
        "x lacks 1",
        "x missing",
    ] {
        assert_eq!(holds(text, false), Ok(true), "{text}");
    }
    for text in [
        "n<10",
        "n=\"10\"",
        "x<1",
        "x>=1",
        "o.l[2] exists",
        "tags lacks tv",
        "t=2026-01-01T00:00:00.0Z",
    ] {
        assert_eq!(holds(text, false), Ok(false), "{text}");
    }
    for text in [
        "n==10",
        "n=>1",
        "n<>1",
        "n",
        "n=",
        "n<a",
        "s!='a b",
        "n contains 1",
        "n exists 1",
    ] {
        assert!(holds(text, false).is_err(), "{text}");
    }
    assert_eq!(holds("t=2026-01-01T00:00:00.0Z", true), Ok(true));
}

#[test]
fn any_name_survives_in_a_printed_path() {
    for name in ["", "a.b", "\"]", "größe", "a b", "0", "=", "\n"] {
        let path = Path::field(name).member(name);
        assert_eq!(path.to_string().parse(), Ok(path));
    }
}

#[test]
fn a_malformed_commit_names_the_place() {
    let too_many = format!(r#"{{"if":[{}"a=1"]}}"#, r#""a=1","#.repeat(ITEMS_MAX));
    for (json, start) in [
        (r#"{"opps":[]}"#, "unknown member `opps`"),
        (r#"{"if":"a=1"}"#, "if: "),
        (r#"{"if":["a=1","b"]}"#, "if[1]: "),
        (r#"{"ops":[{"op":"inc","path":"a"}]}"#, "ops[0]: `value` is missing"),
        (
            r#"{"ops":[{"op":"remove","path":"a","value":1}]}"#,
            "ops[0]: unknown member `value`",
        ),
        (r#"{"put":{},"delete":true}"#, "delete: cannot be combined with `put`"),
        (r#"{"put":[]}"#, "put: "),
        (r#"{"ttlSeconds":0}"#, "ttlSeconds: "),
        (r#"{"send":[{"to":"b","action":"x"}]}"#, "send[0]: to: "),
        (
            r#"{"confirm":[{"reservation":1},{"reservation":2,"amount":0}]}"#,
            "confirm[1]: ",
        ),
        (&too_many, "the commit has 1001 "),
    ] {
        let error = Commit::from_json(json.as_bytes()).unwrap_err();
        assert!(error.text.starts_with(start), "{json}: {error}");
    }
    assert!(
        Commit::new()
            .edit(Edit::new(EditOp::Set, Path::field("a"), r#"1,"admin":true"#))
            .check()
            .is_err()
    );
}
