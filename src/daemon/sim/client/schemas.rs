//! The schemas that clients give the cluster: campaigns with profiles as children.

/// The schemas of a run.
pub fn drawn(seed: u64, indexes: bool, parks: bool) -> Vec<(String, String)> {
    let on_delete = ["cascade", "cascade", "detach", "refuse"][(seed % 4) as usize];
    let mut campaign = CAMPAIGN.replace("ON_DELETE", on_delete);
    if parks {
        campaign = campaign.replace(
            r#"refused = { mark = "problem" }"#,
            r#"refused = { mark = "problem", park = true }"#,
        );
        campaign += "refused = { park = true }\n";
    }
    let mut schemas = vec![
        ("campaign".to_owned(), campaign),
        ("profile".to_owned(), PROFILE.to_owned()),
    ];
    if indexes {
        // One that clients change all the time, and one that messages change as well.
        for (_, text) in &mut schemas {
            for field in [r#"n = { type = "integer", default = 0"#, r#"default = "active""#] {
                *text = text.replacen(field, &format!("{field}, index = true"), 1);
            }
        }
    }
    schemas
}

/// Whether clients keep changing these schemas.
pub(crate) fn evolve(schemas: &[(String, String)]) -> bool {
    schemas.iter().any(|(_, text)| text.contains("index = true"))
}

/// The text of a version. Every second one has another encoding, another aggregate, one index more and one less.
pub(super) fn version(first: &str, number: u64) -> String {
    if number % 2 == 1 {
        return first.to_owned();
    }
    let changed = if first.contains("[aggregate.") {
        let wider = first.replacen(r#"n = { type = "integer""#, r#"n = { type = "number""#, 1);
        wider.replace(r#""status", equals = "active""#, r#""status", equals = "paused""#)
    } else {
        first.replace(r#""active", index = true"#, r#""active""#)
    };
    // Only messages change this field.
    let include = if first.contains("heard =") {
        "include = ['heard']\n"
    } else {
        ""
    };
    changed + "[index.top]\nfields = ['status', '-n']\n" + include
}

const CAMPAIGN: &str = r#"
service = "campaign"

[fields]
n = { type = "integer", default = 0 }
status = { type = "enum", values = ["active", "paused"], default = "active" }
problem = { type = "string", max_length = 500 }

[child_relation.profiles]
service = "profile"
key = "key"
on_delete = "ON_DELETE"
refused = { mark = "problem" }

[aggregate.count]
of = "profiles"
count = true

[aggregate.active]
of = "profiles"
count = true
when = { field = "status", equals = "active" }

[aggregate.sum]
of = "profiles"
sum = "n"

[[action]]
name = "pause"
on = ["put", "patch"]
when = { field = "status", changed = true, equals = "paused" }
to = "profiles"
call = "pause"
refused = { mark = "problem" }

[[action]]
name = "resume"
on = ["put", "patch"]
when = { field = "status", was = "paused", equals = "active" }
to = "profiles"
set = { status = "active" }
refused = { mark = "problem" }

[[action]]
name = "tell"
on = ["patch"]
when = { field = "n", changed = true }
to = "profiles"
call = "hear"
copy = { n = "n" }
"#;

const PROFILE: &str = r#"
service = "profile"

[fields]
n = { type = "integer", default = 0 }
heard = { type = "integer" }
status = { type = "enum", values = ["active", "paused"], default = "active" }
locked = { type = "boolean", default = false }

[parent_relation.campaign]
service = "campaign"

[[accept]]
call = "pause"
refuse_when = { field = "locked", equals = true }
reason = "it is locked"
set = { status = "paused" }

[[accept]]
call = "hear"
copy = { heard = "n" }
"#;
