use super::*;

#[test]
fn every_layout_gives_the_same_entities() {
    let (a, b) = (
        r#"{"id":9007199254740993,"p":19.90,"t":"}\"{,\\"}"#,
        r#"{"id":"b","items":[{"id":3}]}"#,
    );
    let pretty = "{\n  \"id\": \"b\",\n  \"items\": [\n    {\"id\": 3}\n  ]\n}";
    for layout in [
        "A\nB",
        "\u{feff}A\r\n\r\n\u{feff}B\r\n",
        "A\rB\r",
        "AB",
        "A, B",
        "A,\nB,\n",
        "[A,B]",
        " [\n A,\n B\n]\n",
        "[A]\n[]\n[B]",
        r#"{"n":2,"data":[A,B],"next":{"a":[]}}"#,
    ] {
        for second in [b, pretty] {
            check(
                layout.replace('A', a).replace('B', second),
                "--key-field id",
                None,
                &format!("9007199254740993 {a}\nb {b}"),
            );
        }
    }
    check(b, "--key-field id", None, &format!("b {b}"));
    check(
        format!(r#"{{"hits":{{"n":1,"hits":[{b}]}}}}"#),
        "--key-field id --records hits.hits",
        None,
        &format!("b {b}"),
    );
    check(
        r#"{"id":1,"name":null,"count":2}"#,
        "--key-field id",
        Some(SCHEMA),
        r#"1 {"count":2}"#,
    );
    check(b, "--records rows", None, "refused: it has no array `rows`");
    for empty in ["", " \n", "[]", r#"{"Items":[],"Count":0}"#] {
        check(empty, "", None, "");
    }
}

#[test]
fn text_around_an_array_is_named_as_the_cause() {
    for before in ["```json", "// the campaigns", "# campaigns"] {
        for array in [r#"[{"id":"a"}]"#, "[\r\n  {\"id\": \"a\"}\r\n]"] {
            let input = format!("{before}\n{array}\n");
            check(&input, "--key-field id", None, "refused: its JSON follows a comment*");
        }
    }
}

#[test]
fn a_damaged_record_takes_no_other_with_it() {
    let (good, long) = (
        r#"{"key":"a","document":{}}"#,
        format!(r#"{{"key":"{}"}}"#, "x".repeat(RECORD_BYTES_MAX)),
    );
    for (bad, cause) in [
        (r#"{"key":"b","document":{"#, "end"),
        (r#"{"key":"b"#, "end"),
        ("text", "JSON"),
        (r#"{"key":"b","document":{}} x"#, "JSON"),
        (r#"{"key":"b","document":{"a":1,}}"#, "a comma before `}`"),
        (r#"{"key":"b","key":"c","document":{}}"#, "`key` occurs twice"),
        (r#"{"key":1.5,"document":{}}"#, "a string or an integer"),
        (r#"{"key":"b","document":{},"expires":"soon"}"#, "`expires`"),
        (
            r#"{"key":"b","document":{},"service":"s","version":1}"#,
            "--ignore=service --ignore=version",
        ),
        (r#"{"id":1}"#, "--key-field=id"),
        (&long, "1 MiB"),
    ] {
        check(
            format!("{bad}\n{good}\n{bad}\n{good}"),
            "",
            None,
            &format!("rejected 1*{cause}*\na {{}}\nrejected 3*{cause}*\na {{}}"),
        );
    }
    check(
        format!("[{good},7,{good}"),
        "",
        None,
        "a {}\nrejected 1*a number*\na {}\nrefused*truncated",
    );
    check(
        format!("[{good},\n{{\"key\":\"b,\n{good}]"),
        "",
        None,
        "a {}\nrefused*line 2*",
    );
}

#[test]
fn the_place_of_a_record_holds_its_text() {
    for input in [
        "\u{feff}{\"a\":1}\r\n\n  {\n   \"é\":2}\nx",
        "id,a\r\n1,\"x\ny\"\r\n\r\n2,\"é\n3,z",
    ] {
        let (all, _) = records(input.as_bytes(), "", None);
        assert_eq!(all.len(), 3);
        for Record { place, text, .. } in all {
            let (before, rest) = input.split_at(place.offset as usize);
            assert_eq!(
                (before.split('\n').count() as u64, &rest[..place.bytes as usize]),
                (place.line, &*text.unwrap())
            );
        }
    }
}

#[test]
fn exports_of_other_databases_lose_their_tags() {
    let mongo = r#"{"_id":{"$oid":"65a1"},"name":"Ada","starts":{"$date":{"$numberLong":"-1500"}},"count":{"$numberLong":"9007199254740993"},"note":[{"$numberDecimal":"19.90"}]}"#;
    let fields = r#""name":"Ada","starts":"1969-12-31T23:59:58.5Z","count":9007199254740993,"note":[19.90]}"#;
    for flags in ["", "--key-field _id", "--key-field _id.$oid"] {
        check(mongo, flags, None, &format!(r#"65a1 {{"_id":"65a1",{fields}"#));
        check(mongo, flags, Some(SCHEMA), &format!("65a1 {{{fields}"));
    }
    check(mongo, "--key-field name", None, &format!("Ada {mongo}"));
    check(
        r#"{"_id":1,"a":{"$numberDouble":"NaN"}}"#,
        "",
        None,
        "rejected 1: field `a`*NaN*",
    );

    let item =
        r#"{"pk":{"S":"user#1"},"sk":{"N":"7"},"m":{"M":{"l":{"L":[{"NULL":true},{"BOOL":false},{"NS":["1.50"]}]}}}}"#;
    for input in [
        format!(r#"{{"Item":{item}}}"#),
        format!(r#"{{"Items":[{item}],"Count":1}}"#),
    ] {
        check(&input, "", None, "rejected*--key-field=pk --key-field=sk");
        check(
            &input,
            "--key-field pk --key-field sk",
            None,
            r#"user#1:7 {"pk":"user#1","sk":7,"m":{"l":[null,false,[1.50]]}}"#,
        );
        check(
            &input,
            "--key-field pk.S --ignore m --rename sk=count",
            Some(SCHEMA),
            r#"user#1 {"count":7}"#,
        );
    }
}
