//! Files that can be read in more than one way, and flags that match nothing.
use super::workbooks::workbook;
use super::*;

#[derive(Default)]
struct Warnings(Vec<String>);

impl Sink for Warnings {
    fn detected(&mut self, _: Detected) {}

    fn record(&mut self, _: Record) -> Result<()> {
        Ok(())
    }

    fn warn(&mut self, warning: String) {
        self.0.push(warning);
    }
}

fn warnings(input: impl AsRef<[u8]>, flags: &str) -> String {
    let (input, mut found) = (Box::new(io::Cursor::new(input.as_ref().to_vec())), Warnings::default());
    read(input, &options(flags), None, &mut found).unwrap();
    found.0.join("\n")
}

#[test]
fn totals_with_a_label_or_a_currency_are_rejected() {
    let report = "id,name,count,zip_code\n11,Spring,\"1,000\",EUR\nTotal Recall,x,1,EUR\nTotal,Paris,1,EUR\n\
                  Total: Filtered campaigns, --,\"1,000\", --\nTotal: Account, --,\"1,000\",EUR\nTotal,,\"1,000\",EUR\n12,a, --,EUR";
    let expected =
        "11 *\nTotal Recall *\nTotal *\nrejected 5*total*\nrejected 6*total*\nrejected 7*total*\nrejected 8*--null=--";
    check(report, "", Some(SCHEMA), expected);
}

#[test]
fn a_column_has_one_number_format_and_decides_it_itself() {
    check(
        "id;price\na;1,5\nb;1.5",
        "",
        Some(SCHEMA),
        "refused*`price`*both*--decimal*",
    );
    check(
        "id;price\na;1,5\nb;1.5",
        "--decimal comma",
        Some(SCHEMA),
        "a *1.5}\nrejected 3*",
    );
    check(
        "id;price;count\na;1,5;1.000",
        "",
        Some(SCHEMA),
        "refused*`count`*--decimal*",
    );
    check(
        "id;starts\na;13/1/2026\nb;1/13/2026",
        "",
        Some(SCHEMA),
        "refused*`starts`*--date-order*",
    );
    let late = format!("id;price\n{}x;1,5\ny;2.5\nz;1.000", "a;1\n".repeat(1_000));
    let found = outcome(late, "", Some(SCHEMA));
    let [x, y, z] = Vec::from_iter(found.lines().skip(1_000))[..] else {
        panic!()
    };
    assert!(
        x.ends_with("1.5}") && y.starts_with("rejected") && z.ends_with(":1000}"),
        "{x} {y} {z}"
    );
}

#[test]
fn a_column_of_a_workbook_has_one_type() {
    let with = |second: &str| workbook(&[&format!("id|zip\na|><v>1730</v>\nb|{second}")], "");
    check(with("A-12"), "", None, "a *\"1730\"}\nb *\"A-12\"}");
    check(with("A-12"), "--verbatim", None, "a *:1730}\nb *\"A-12\"}");
    check(with("n/a"), "", None, "refused: line 3*--null=n/a");
    check(with("n/a"), "--null n/a", None, "a *:1730}\nb {\"id\":\"b\"}");
}

#[test]
fn a_workbook_means_what_excel_shows_whatever_its_headers_say() {
    let mut file = workbook(&["id|count\na|><v>110.00000000000001</v>"], "");
    check(&file, "", Some(SCHEMA), r#"a {"count":110}"#);
    // The time in the first local header.
    file[10] ^= 1;
    check(&file, "", Some(SCHEMA), r#"a {"count":110}"#);
    // Its checksum.
    file[14] ^= 1;
    check(&file, "", Some(SCHEMA), "refused*damaged*");
}

#[test]
fn names_match_in_any_case_and_flags_without_effect_are_reported() {
    let (user, flags) = (
        r#"{"id":"u","name":"Ada","password":"x"}"#,
        "--key-field id --ignore Password --rename nmae=title",
    );
    check(user, flags, None, r#"u {"id":"u","name":"Ada"}"#);
    check(
        r#"{"id":"u","A":1,"a":2}"#,
        "--key-field id --ignore A",
        None,
        r#"u {"id":"u","a":2}"#,
    );
    assert_eq!(
        warnings(user, flags),
        "--rename had no effect, because no record has the member `nmae`"
    );
    for (input, flag) in [
        (user.as_bytes(), "--null x"),
        (user.as_bytes(), "--date-order dmy"),
        (user.as_bytes(), "--sheet a"),
        (b"id\na", "--records a"),
        (b"id\na", "--decimal comma"),
        (&workbook(&["id\na"], ""), "--separator ;"),
    ] {
        let found = warnings(input, &format!("--key-field id {flag}"));
        assert!(
            found.starts_with(&format!("{} has no effect", flag.split(' ').next().unwrap())),
            "{flag}: {found}"
        );
    }
}

#[test]
fn a_key_field_for_lines_of_export_is_reported_and_never_suggested() {
    let line = r#"{"key":"a","document":{"id":"b"},"confirmed":{"seats":2}}"#;
    check(line, "--key-field key", None, &format!("a {line}"));
    check(line, "--key-field id", None, "rejected 1: *needs no --key-field");
    for flags in ["--key-field key", "--key-field document.id"] {
        assert!(warnings(line, flags).contains("stores each whole line"), "{flags}");
    }
    assert_eq!(warnings(line, ""), "");
    assert_eq!(
        warnings(r#"{"key":"a","document":"x.pdf","pages":3}"#, "--key-field key"),
        ""
    );
}

#[test]
fn exports_of_other_stores_are_read_whole_or_reported() {
    let page = |rest: &str| format!(r#"{{"Items":[{{"pk":{{"S":"a"}}}}]{rest}}}"#);
    let (first, last) = (
        page(r#","LastEvaluatedKey":{"pk":{"S":"a"}}"#),
        page(r#","NextToken":null"#),
    );
    assert!(warnings(&first, "--key-field pk").contains("only a part of a scan"));
    assert_eq!(warnings(first + &last, "--key-field pk"), "");
    let change = r#"{"Metadata":{"WriteTimestampMicros":{"N":"1"}},"Keys":{"pk":{"S":"a"}}}"#;
    check(change, "--key-field Keys.pk.S", None, "refused*incremental*");
    let never = r#"{"_id":{"$binary":{"base64":"ABEiM0RVZneImaq7zN3u/w==","subType":"04"}},"t":{"$date":{"$numberLong":"253402300799000"}}}"#;
    check(
        never,
        "",
        None,
        "00112233-4455-6677-8899-aabbccddeeff *\"9999-12-31T23:59:59Z\"}",
    );
    check(
        "id,starts\na,31.12.9999",
        "--time-zone Europe/Berlin",
        Some(SCHEMA),
        "a *9999-12-31T00:00:00+01:00\"}",
    );
}

#[test]
fn flags_reach_into_the_document_of_an_exported_line() {
    let line = r#"{"key":"a","version":3,"document":{"version":1,"pw":2,"x":3}}"#;
    let flags = "--ignore version --ignore PW --rename x=y";
    check(line, flags, None, r#"a {"version":1,"y":3}"#);
    assert_eq!(warnings(line, flags), "");
}

#[test]
fn a_flag_that_cannot_reach_a_field_of_an_exported_line_gets_a_warning() {
    let line = r#"{"key":"a","document":{"expires":"soon"}}"#;
    for flags in ["--ignore expires", "--rename expires=ends"] {
        assert!(warnings(line, flags).contains("had no effect"));
    }
}

#[test]
fn flags_reach_a_value_that_did_not_fit_its_column() {
    let table = "isx.key,pin,isx.other\na,,\"{\"\"pin\"\":1,\"\"isx.key\"\":2}\"";
    check(table, "", None, r#"a {"pin":1,"isx.key":2}"#);
    check(table, "--ignore pin", None, r#"a {"isx.key":2}"#);
    check(table, "--rename pin=code", None, r#"a {"code":1,"isx.key":2}"#);
}

#[test]
fn a_merge_keeps_the_null_that_removes_a_field() {
    let line = r#"{"id":"a","name":null}"#;
    check(line, "--key-field id --merge", Some(SCHEMA), r#"a {"name":null}"#);
    check(line, "--key-field id", Some(SCHEMA), "a {}");
}

#[test]
fn an_integer_takes_the_mark_that_makes_it_whole_if_the_other_columns_agree() {
    check("id;count;price\na;1.200;0,5", "", Some(SCHEMA), "a *1200,*0.5}");
    for undecided in ["1.200;0.5", "1.000;0,5", "1.200;5"] {
        check(
            format!("id;count;price\na;{undecided}"),
            "",
            Some(SCHEMA),
            "refused*--decimal*",
        );
    }
}
