use super::*;

fn read(text: &str) -> Result<String, String> {
    let all = conditions(text, &|_, _| false)?;
    Ok(Vec::from_iter(all.iter().map(|one| one.predicate.to_string())).join(" & "))
}

#[test]
fn conditions_mean_what_they_say() {
    for (text, meaning) in [
        ("status != closed AND n > 0", r#"status != "closed" & n > 0"#),
        (
            "a=1 and b=x and c exists and d lacks 'y'",
            r#"a = 1 & b = "x" & c exists & d lacks "y""#,
        ),
        ("status = 'closed'", r#"status = "closed""#),
        (
            "name = 'O''Neil and n > 0' and ok = true",
            r#"name = "O'Neil and n > 0" & ok = true"#,
        ),
        (
            r#"m["a and b"] = "x\"y"  And l[0].n<=1e3"#,
            r#"m["a and b"] = "x\"y" & l[0].n <= 1e3"#,
        ),
        (r#"a = x and m["b c"] missing"#, r#"a = "x" & m["b c"] missing"#),
        ("tags = [1, 2] and n = ''", r#"tags = [1, 2] & n = """#),
        (
            "at < 2027-03-01T12:00:00+01:00 and n >= $n",
            r#"at < "2027-03-01T12:00:00+01:00" & n >= "$n""#,
        ),
        ("title = Tom and Jerry", r#"title = "Tom and Jerry""#),
        ("title = Trick or Treat", r#"title = "Trick or Treat""#),
        ("city = Portland OR", r#"city = "Portland OR""#),
        ("url = https://x/?a=1&b=2", r#"url = "https://x/?a=1&b=2""#),
        ("name = O'Neil, Pat", r#"name = "O'Neil, Pat""#),
        ("\tn\t>\t5\r\n", "n > 5"),
    ] {
        assert_eq!(read(text).as_deref(), Ok(meaning), "{text}");
    }
}

#[test]
fn what_is_ambiguous_is_refused_with_its_place_and_a_spelling() {
    for (text, said) in [
        ("status != closed OR n > 0", "column 18: there is no `or`"),
        ("status = 'a' or 'b'", "column 14: there is no `or`"),
        ("a = 1 || b = 2", "there is no `or`"),
        ("a = 1&&b = 2", "column 6: join conditions with `and`"),
        ("status != closed, n > 0", r#"write "closed, n > 0""#),
        ("status!=closed&n>0", "join conditions"),
        ("status != closed n > 0", "join conditions"),
        ("a exists b", "join conditions"),
        (
            "name = New York and n > 0",
            r#"write "New York" or "New York and n > 0""#,
        ),
        ("status != open and closed", "`and` needs a whole condition"),
        ("status != closed and not paused", "`and` needs a whole condition"),
        ("status = closed and", "a condition is missing"),
        ("n > 0 and < 5", "column 11"),
        ("a = x and (n > 0)", "no parentheses"),
        ("a = x and n is null", "`is null` is written `missing`"),
        ("a = x and n in (1, 2)", "an operator must follow the path `n`"),
        ("a = x and not n > 0", "an operator must follow the path `not`"),
        ("a == 1", "column 3: `==` is written `=`"),
        ("a <> 1", "`<>` is written `!=`"),
        ("a = > 1", "the operators are"),
        ("a =", "`=` needs a value"),
        ("a != TRUE", "write true"),
        ("a != None", "tested with `exists`"),
        ("at < now()", "there are no functions"),
        ("a != ('x','y')", "no parentheses"),
        (r#"a != \"x\""#, "no backslash"),
        ("a != closed;", "does not end with `;`"),
        ("a != “closed”", "quotes are written"),
        ("a != `closed`", "quotes are written"),
        ("a = 'closed", "column 5: this quote is not closed"),
        ("a = [x]", "not valid JSON"),
        ("a\u{a0}!= 1", "column 2: there is an unusual space (U+00A0)"),
        ("a !=\u{a0}1", "U+00A0"),
        ("$.a != 1", "write a"),
    ] {
        let error = read(text).expect_err(text);
        assert!(error.contains(said), "{text}: {error}");
    }
    for on_text in ["a != null", "a = NULL", r#"a = ["x"]"#, r#"a = {"$ne":"x"}"#] {
        assert!(conditions(on_text, &|_, _| true).is_err(), "{on_text}");
    }
    assert!(read(&["a = 1"; JOINED_MAX].join(" and ")).is_ok());
    assert!(read(&["a = 1"; JOINED_MAX + 1].join(" and ")).is_err());
}

#[test]
fn assignments_use_the_same_paths_and_values() {
    for (text, path, json) in [
        ("lines[0].qty=5", "lines[0].qty", "5"),
        (r#"visits["a=b.c"]=5"#, r#"visits["a=b.c"]"#, "5"),
        ("Unit price [EUR].net=1.50", r#"["Unit price [EUR]"].net"#, "1.50"),
        ("name = 'O''Neil' ", "name", r#""O'Neil""#),
        ("name='t Hooft", "name", r#""'t Hooft""#),
        ("name= a ", "name", r#"" a ""#),
        ("sum==A1", "sum", r#""=A1""#),
        ("url=https://x/?a,b=c", "url", r#""https://x/?a,b=c""#),
        ("c=c-1", "c", r#""c-1""#),
        ("name=", "name", r#""""#),
    ] {
        let (found, value) = assignment(text).expect(text);
        assert_eq!((found.to_string().as_str(), value.as_str()), (path, json));
    }
    for text in [
        "n",
        "=1",
        "n+=1",
        "n-=1",
        "n!=1",
        "l[-1]=1",
        "l[]=1",
        "m['a']=1",
        "a..b=1",
        "$.a=1",
        "a=1,b=2",
        "t=[a]",
        "ok=False",
        "n=n+1",
        "n=2 s=y",
        "n=2 and s=y",
    ] {
        assert!(assignment(text).is_err(), "{text}");
    }
}
