use super::*;

#[test]
fn ordinary_variants_give_the_clean_result() {
    let clean = "id,name,zip_code,price\n007,\"Zoë \"\"Z\"\"\",01730,19.90\nb,Bo,,9007199254740993\n";
    let expected = "007 {\"name\":\"Zoë \\\"Z\\\"\",\"zip_code\":\"01730\",\"price\":19.90}\nb {\"name\":\"Bo\",\"price\":9007199254740993}";
    let titles = [
        "",
        "\u{feff}",
        "sep=,\n",
        "Stock, all shops; 2026\n\n",
        "[Stock],,,\nName:,Spring,,\n,,,\n",
    ];
    for (title, separator) in titles
        .into_iter()
        .flat_map(|title| [",", ";", "\t", "|", " , "].map(|separator| (title, separator)))
    {
        for (old, new) in [
            ("\n", "\n"),
            ("\n", "\r\n"),
            ("\n", "\r"),
            ("\n", ",\n \n,,\n"),
            ("id,name,zip_code", "ID, Name,Zip Code"),
            ("\nb", "\nid,name,zip_code,price\nb"),
        ] {
            let text = format!("{title}{clean}").replace(old, new).replace(',', separator);
            check(&text, "", Some(SCHEMA), expected);
            check(
                text.replace("19.90", "\"19,90\"").trim_end_matches('\n'),
                "",
                Some(SCHEMA),
                expected,
            );
        }
    }
    let latin = Vec::from_iter(clean.chars().map(|c| c as u8));
    check(
        &latin,
        "",
        Some(SCHEMA),
        "refused: line 2: not UTF-8*--encoding=windows-1252",
    );
    check(&latin, "--encoding latin-1", Some(SCHEMA), expected);
}

#[test]
fn the_schema_gives_the_types() {
    let noon = r#""2026-01-31T12:30:00Z""#;
    let midnight = r#""2026-01-31T00:00:00Z""#;
    for (field, flags, json, spellings) in [
        (
            "count",
            "",
            "-1234567",
            "-1234567|-1,234,567|−1.234.567|(1 234 567)|1'234'567-|-12,34,567|-01234567.00",
        ),
        (
            "price",
            "",
            "1234.50",
            "1234.50|1234,50|+1,234.50|1.234,50|1\u{202f}234,50",
        ),
        ("price", "", "0.125", ".125|0,125"),
        ("price", "--decimal comma", "1234", "1.234"),
        ("price", "", "1.5E+20", "1,5E+20"),
        ("zip_code", "", r#""007""#, r#"007|="007""#),
        ("open", "", "true", "TRUE|Yes|1|t"),
        ("status", "", r#""on_hold""#, "On Hold|ON_HOLD"),
        (
            "tags",
            "--list-separator ,",
            r#"["a","b"]"#,
            r#"a, b|["a","b"]|{a,b}|['a', 'b']"#,
        ),
        (
            "starts",
            "",
            midnight,
            "2026-01-31|2026/1/31|20260131|31.01.2026|31.1.26|1/31/2026|31/01/2026|31-Jan-26|January 31st, 2026|1/31/26 12:00 AM",
        ),
        (
            "starts",
            "",
            noon,
            "2026-01-31 12:30|2026-01-31 12:30:00+00|31 Jan 2026 12:30 pm|Sat, 31 Jan 2026 12:30:00 GMT",
        ),
        (
            "starts",
            "",
            r#""2026-01-31T12:30:00.25-03:30""#,
            "2026-01-31T12:30:00.25-03:30|2026-01-31 12:30:00,250 -0330",
        ),
        (
            "starts",
            "--time-zone Europe/Berlin --date-order mdy",
            r#""2026-07-01T08:00:00+02:00""#,
            "7/1/2026 8:00",
        ),
        ("starts", "--epoch seconds", noon, "1769862600"),
        ("starts", "--epoch excel", noon, "46053,520833"),
    ] {
        for cell in spellings.split('|') {
            check(
                format!("id;{field}\na;{cell}"),
                flags,
                Some(SCHEMA),
                &format!(r#"a {{"{field}":{json}}}"#),
            );
        }
    }
    check(
        "id,Address.City,count,address.floor\na,Ulm,NULL,2",
        "--null NULL",
        Some(SCHEMA),
        r#"a {"address":{"city":"Ulm","floor":2}}"#,
    );
    check("id,n,e\n1,3,", "", None, r#"1 {"id":"1","n":"3"}"#);
}

#[test]
fn an_ambiguous_value_needs_evidence_or_a_flag() {
    for (field, cell, flag) in [
        ("price", "1.234", "--decimal"),
        ("count", "1,000", "--decimal"),
        ("starts", "01/02/2026", "--date-order"),
        ("starts", "46053", "--epoch"),
        ("tags", "a,b", "--list-separator"),
    ] {
        check(
            format!("id;{field}\na;\nb;{cell}"),
            "",
            Some(SCHEMA),
            &format!("refused: line 3: column `{field}`*{cell}*{flag}*"),
        );
        let late = outcome(
            format!("id;{field}\n{}b;{cell}", "a;\n".repeat(1_000)),
            "",
            Some(SCHEMA),
        );
        assert!(
            late.lines()
                .last()
                .is_some_and(|last| last.starts_with("rejected 1002") && last.contains(flag))
        );
    }
    check(
        "id;price;starts\na;1.234;01/02/2026\nb;0,5;13/02/2026",
        "",
        Some(SCHEMA),
        "a *1234,*2026-02-01*\nb *0.5,*",
    );
    check(
        "id;starts\na;01/02/2026\nb;13/02/2026\nc;02/13/2026",
        "",
        Some(SCHEMA),
        "refused: column `starts` has dates in different orders*",
    );
    check(
        "id,price,count\na,1.234,\"1,234\"",
        "",
        Some(SCHEMA),
        r#"a {"price":1.234,"count":1234}"#,
    );
    check("id,count\na,1.000", "", Some(SCHEMA), "refused*--decimal*");
}

#[test]
fn a_bad_row_is_rejected_alone() {
    for (row, cause) in [
        ("x,\"5 inch,1,", "quote"),
        ("x,\"a\"b,1,", "quote"),
        ("x,a,1,5,", "needs quotes"),
        ("x,a", "this row has 2"),
        (",a,1,", "key is empty"),
        ("1.23457E+15,a,1,", "rounded"),
        ("Total,,7,", "total"),
        ("North Total,,7,", "total"),
        ("Source: our shop,,,", "note"),
        ("x,a,1.5,", "column `count`"),
        ("x,a,$5,", "`$5`"),
        ("x,a,N/A,", "--null=N/A"),
        ("x,a,1,30.02.2026", "not a date"),
        ("x,a,1,2026-01-31 10:00 CST", "not a date"),
        ("x,a,1,2026-03-29 02:30", "clocks change"),
    ] {
        let input = format!("id,name,count,starts\n{row}\na,,1,\nb,\"two\nlines\",,");
        check(
            input,
            "--time-zone Europe/Berlin",
            Some(SCHEMA),
            &format!("rejected 2*{cause}*\na {{\"count\":1}}\nb {{\"name\":\"two\\nlines\"}}"),
        );
    }
    check(
        "id,name\nTotal, 7 ",
        "--verbatim",
        Some(SCHEMA),
        r#"Total {"name":" 7 "}"#,
    );
}

#[test]
fn the_header_is_never_guessed() {
    check(
        "country,id,name\nDE,1,a",
        "",
        None,
        "refused: line 1: name the key column*--key-field=id",
    );
    check(
        "field,type\nname,text\nid,integer\nage,integer",
        "",
        None,
        "refused: line 1*`field`*",
    );
    check("a,b\nid,name\n1,x", "--header-row 2", Some(SCHEMA), r#"1 {"name":"x"}"#);
    check("id,name,Name\n1,a,b", "", Some(SCHEMA), "refused*columns 2 and 3*");
    check(
        ",id,Title,empty\n0,a,x,",
        "",
        Some(SCHEMA),
        "refused*match no field*`Title`*",
    );
    check(
        ",id,Title,empty\n0,a,x,",
        "--ignore 1 --rename title=name",
        Some(SCHEMA),
        r#"a {"name":"x"}"#,
    );
}

#[test]
fn no_row_is_lost_or_moved_to_other_fields() {
    for joined in ["id,a\n1,x\nid,a,b\n2,x,y\n3,x,y\n4,x,y", "id,a,b\n1,x,y\nb,id,a\ny,2,x"] {
        check(joined, "", None, "refused: line 3 looks like the header*");
    }
    check("id,a\n1,x,y\n2,x,y", "", None, "rejected 2*2 columns*\nrejected 3*");
    let unquoted = "id\tname\n1\t\"Big\n2\t5\"\n3\t\\N";
    check(unquoted, "", Some(SCHEMA), "refused: line 2*--no-quotes*");
    check(unquoted, "--no-quotes", Some(SCHEMA), "refused: line 4*--null=\\N");
    check(
        unquoted,
        "--no-quotes --null \\N",
        Some(SCHEMA),
        "1 *\\\"Big\"}\n2 *5\\\"\"}\n3 {}",
    );
    check("1;Ann\n2;Bo", "--key-field 1", None, "refused*--header names*");
    check(
        "1;Ann\n2;Bo",
        "--header id,name",
        Some(SCHEMA),
        "1 {\"name\":\"Ann\"}\n2 *",
    );
}
