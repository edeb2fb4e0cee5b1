use std::io::Write as _;

use super::*;

/// Cells are separated by `|`. One that has a `<` is the rest of a `<c ` element. Style 1 is a date, and style 2 is `00000`.
pub(super) fn workbook(sheets: &[&str], after_rows: &str) -> Vec<u8> {
    const RELATIONS: &str = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
    let mut zip = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
    let mut add = |name: &str, xml: &str| {
        zip.start_file(name, zip::write::SimpleFileOptions::default()).unwrap();
        zip.write_all(xml.as_bytes()).unwrap();
    };
    let (mut names, mut targets) = (String::new(), String::new());
    for (n, sheet) in (1..).zip(sheets) {
        let cell = |text: &str| {
            if text.contains('<') {
                format!("<c {text}</c>")
            } else {
                format!(r#"<c t="inlineStr"><is><t>{text}</t></is></c>"#)
            }
        };
        let rows = String::from_iter(
            sheet
                .lines()
                .map(|row| format!("<row>{}</row>", String::from_iter(row.split('|').map(cell)))),
        );
        add(
            &format!("xl/worksheets/{n}.xml"),
            &format!("<worksheet><sheetData>{rows}</sheetData>{after_rows}</worksheet>"),
        );
        names += &format!(r#"<sheet name="S{n}" sheetId="{n}" r:id="r{n}"/>"#);
        targets += &format!(r#"<Relationship Id="r{n}" Type="{RELATIONS}/worksheet" Target="worksheets/{n}.xml"/>"#);
    }
    add(
        "_rels/.rels",
        &format!(
            r#"<Relationships><Relationship Id="r" Type="{RELATIONS}/officeDocument" Target="xl/workbook.xml"/></Relationships>"#
        ),
    );
    add(
        "xl/workbook.xml",
        &format!(r#"<workbook xmlns:r="{RELATIONS}"><sheets>{names}</sheets><calcPr fullCalcOnLoad="1"/></workbook>"#),
    );
    add(
        "xl/_rels/workbook.xml.rels",
        &format!("<Relationships>{targets}</Relationships>"),
    );
    let formats = r#"<numFmts><numFmt numFmtId="164" formatCode="00000"/></numFmts>"#;
    add(
        "xl/styles.xml",
        &format!(
            r#"<styleSheet>{formats}<cellXfs><xf numFmtId="0"/><xf numFmtId="22"/><xf numFmtId="164"/></cellXfs></styleSheet>"#
        ),
    );
    zip.finish().unwrap().into_inner()
}

#[test]
fn cells_keep_their_values() {
    let sheet = "Stock\n\n|ID|Name|Zip code|Price|Starts|Open\n|><v>7</v>|Ada|s=\"2\"><v>1730</v>|><f>1</f><v>1.234</v>|s=\"1\"><v>46053.5</v>|t=\"b\"><v>1</v>\n|b||t=\"str\"><f>A1</f><v></v>";
    let file = workbook(
        &["", "About this file", sheet],
        r#"<mergeCells><mergeCell ref="C4:C5"/></mergeCells>"#,
    );
    let first = r#"7 {"name":"Ada","zip_code":"01730","price":1.234,"starts":"2026-01-31T12:00:00Z","open":true}"#;
    check(&file, "", Some(SCHEMA), &format!("{first}\nb {{\"name\":\"Ada\"}}"));
    check(
        &file,
        "",
        None,
        "7 {\"ID\":\"7\",*\"01730\",\"Price\":1.234,*true}\nb *",
    );
    check(&file[..file.len() / 2], "", None, "refused*truncated*");
}

#[test]
fn what_a_workbook_has_lost_is_refused() {
    for (cell, expected) in [
        ("><v>9007199254740993</v>", "rejected 2: column `count`*rounded*"),
        ("t=\"e\"><v>#DIV/0!</v>", "rejected 2*#DIV/0!*"),
        ("><f>1+1</f><v>0</v>", "refused: line 2*no saved result*"),
        ("><f>1+1</f><v/>", "refused: line 2*no saved result*"),
        (&"x".repeat(RECORD_BYTES_MAX), "refused*one cell*"),
    ] {
        check(
            workbook(&[&format!("id|count\na|{cell}")], ""),
            "",
            Some(SCHEMA),
            expected,
        );
    }
    let two = workbook(&["id\na", "id\nb"], "");
    check(&two, "", Some(SCHEMA), "refused*--sheet*`S1`, `S2`");
    check(&two, "--sheet s2", Some(SCHEMA), "b {}");
}
