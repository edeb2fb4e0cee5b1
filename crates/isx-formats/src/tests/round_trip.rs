use super::*;
use isx_property::collection::{btree_map, vec};
use isx_property::prelude::*;
use isx_property::sample::select;
use isx_protocol::export::export_line;
use isx_protocol::json::{DEPTH_MAX, MEMBERS_MAX, VALUES_MAX};
use isx_protocol::schema::document::same;

fn text() -> impl Strategy<Value = String> {
    let parts = "a~id~Total~isx.key~isx.other~=~+~-~@~'~\"~,~;~|~\t~\n~\r~ ~\u{a0}~\u{feff}~\0~\\~é😀~1~007~1.234~1.23457E+15~TRUE~null~[]~{~:~Active~01/02/2026~2026-01-31T12:00:00.50Z";
    vec(select(Vec::from_iter(parts.split('~'))), 0..4).prop_map(|parts| parts.concat())
}

fn entity() -> impl Strategy<Value = (String, Option<u64>, String)> {
    let scalars = select(vec![
        "null",
        "true",
        "0",
        "-0",
        "-5",
        "1.000",
        "1.234",
        "19.90",
        "1E3",
        "1.5E+20",
        "9007199254740993",
        "{}",
    ]);
    let value = prop_oneof![
        scalars.prop_map(str::to_owned),
        text().prop_map(|text| quote(&text)),
        text().prop_map(|text| format!("[{}, -1]", quote(&text)))
    ];
    let fields = select(vec![
        "name",
        "Name",
        "count",
        "price",
        "open",
        "starts",
        "status",
        "tags",
        "address",
        "address.city",
        "note",
        "key",
    ]);
    let document = btree_map(prop_oneof![fields.prop_map(str::to_owned), text()], value, 0..8).prop_map(object);
    (text(), select(vec![None, Some(1_795_420_800_123)]), document)
}

#[test]
fn exports_import_to_the_same_entities() {
    isx_property::check(
        (vec(entity(), 0..12), select(vec![None, Some(SCHEMA)])),
        |(entities, schema)| {
            let mut writer = CsvWriter::new(schema.map(|text| Schema::parse(text).unwrap()).as_ref()).unwrap();
            let (mut lines, mut csv) = (Vec::new(), Vec::new());
            for (key, expires_ms, document) in &entities {
                let line = export_line(key, *expires_ms, document.as_bytes());
                writer.add(&line).unwrap();
                lines.extend(line);
            }
            writer.finish(|bytes| io::Write::write_all(&mut csv, bytes)).unwrap();
            let shown = String::from_utf8(csv.clone()).unwrap();
            for (file, is_json) in [(&lines, true), (&csv, false)] {
                let (found, end) = records(file, "", schema);
                assert_eq!((end.err(), found.len()), (None, entities.len()), "{shown:?}");
                for (record, (key, expires_ms, document)) in found.into_iter().zip(&entities) {
                    let back = record.entity.unwrap();
                    assert_eq!((&back.key, &back.expires_ms), (key, expires_ms));
                    // With equal lengths, numbers have kept their spelling.
                    assert!(
                        same(&back.document, document) && back.document.len() == document.len(),
                        "{} from {shown:?}",
                        back.document
                    );
                    assert!(!is_json || back.document == *document);
                }
            }
            let mut is_quoted = false;
            let by_commas = shown.split(|c| {
                is_quoted ^= c == '"';
                !is_quoted && (c == ',' || c == '\n')
            });
            for cell in by_commas.chain(shown.split([';', '\t', '\r', '\n'])) {
                assert!(
                    !cell.trim_start_matches(['"', ' ']).starts_with(['=', '+', '-', '@'])
                        || cell.parse::<f64>().is_ok(),
                    "{cell:?}"
                );
            }
        },
    );
}

#[test]
fn the_largest_documents_survive() {
    let deep = format!("{}1{}", r#"{"a":"#.repeat(DEPTH_MAX), "}".repeat(DEPTH_MAX));
    let wide = object((0..MEMBERS_MAX).map(|n| (format!("m{n}"), "0")));
    for document in [deep, wide, format!(r#"{{"a":[0{}]}}"#, ",0".repeat(VALUES_MAX - 3))] {
        let (line, mut writer, mut csv) = (
            export_line("k", None, document.as_bytes()),
            CsvWriter::new(None).unwrap(),
            Vec::new(),
        );
        writer.add(&line).unwrap();
        writer.finish(|bytes| io::Write::write_all(&mut csv, bytes)).unwrap();
        [line, csv]
            .iter()
            .for_each(|file| check(file, "", None, &format!("k {document}")));
    }
}
