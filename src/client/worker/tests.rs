use std::collections::BTreeSet;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Entity, HandlerError, Message, changes};
use isx_protocol::commit::{Commit, Editor, Part};
use isx_protocol::json::merge_patch;
use isx_protocol::key::Position;
use isx_protocol::schema::Document;
use isx_protocol::timer::{Schedule, Timer};

const PI: &str = "3.14159265358979323846264338";

/// The document after a change, which must be the same in the worker's copy and by the commit.
fn changed<S: Serialize + DeserializeOwned>(stored: &str, change: impl FnOnce(&mut S)) -> String {
    let stored = stored.replace("PI", PI);
    let mut state: S = serde_json::from_str(&stored).unwrap();
    let before = serde_json::to_string(&state).unwrap();
    change(&mut state);
    let after = serde_json::to_string(&state).unwrap();
    let (commit, copy) = changes::update(Commit::new(), stored.clone().into(), &before, &after).unwrap();
    commit.check().unwrap();
    let patched = match commit.parts().last() {
        Some(Part::Patch(patch)) => merge_patch(stored.as_bytes(), patch).unwrap(),
        _ => stored.into(),
    };
    let mut editor = Editor::new(Document::parse(&patched).unwrap(), None);
    for part in commit.parts() {
        match part {
            Part::Edit(edit) => editor.apply(edit).unwrap(),
            other => assert!(matches!(other, Part::Patch(_)), "{other:?}"),
        }
    }
    let (copy, committed) = (copy.unwrap(), editor.finish().unwrap());
    assert!(
        Document::parse(&copy)
            .unwrap()
            .is_same(&Document::parse(&committed).unwrap()),
        "{copy:?} {committed:?}"
    );
    str::from_utf8(&copy).unwrap().replace(PI, "PI")
}

#[derive(Serialize, Deserialize)]
struct Line {
    price: f64,
    count: u32,
}

#[derive(Serialize, Deserialize)]
struct Order {
    note: Option<String>,
    lines: Vec<Line>,
}

#[test]
fn untouched_numbers_and_unknown_fields_keep_their_text() {
    let stored = r#"{"other":PI,"note":"a","lines":[{"price":1,"count":1},{"price":PI,"count":2,"sku":"x"}]}"#;
    assert_eq!(changed(stored, |_: &mut Order| {}), stored);
    assert_eq!(
        changed(stored, |order: &mut Order| order.note = None),
        stored.replace(r#""note":"a","#, "")
    );
    assert_eq!(
        changed(stored, |order: &mut Order| order.lines[1].count = 3),
        stored.replace(":2,", ":3,")
    );
    assert_eq!(
        changed(stored, |order: &mut Order| _ = order.lines.remove(0)),
        stored.replace(r#"{"price":1,"count":1},"#, "")
    );
}

#[test]
fn nested_objects_lose_removed_members_and_keep_nulls() {
    let change = |state: &mut Value| {
        state["a"].as_object_mut().unwrap().remove("gone");
        state["a"]["new"] = Value::Null;
    };
    assert_eq!(
        changed(r#"{"a":{"kept":PI,"gone":1}}"#, change),
        r#"{"a":{"kept":PI,"new":null}}"#
    );
}

#[test]
fn a_list_that_the_type_reorders_is_replaced() {
    #[derive(Serialize, Deserialize)]
    struct Tags {
        tags: BTreeSet<u32>,
    }
    assert_eq!(
        changed(r#"{"tags":[3,1]}"#, |state: &mut Tags| _ = state.tags.remove(&3)),
        r#"{"tags":[1]}"#
    );
}

#[test]
fn an_absent_entity_is_created_only_with_content() {
    assert_eq!(
        changes::create(Commit::new(), r#"{"a":null}"#),
        Ok((Commit::new(), None))
    );
    let created = changes::create(Commit::new(), r#"{"a":null,"b":0}"#).unwrap();
    assert_eq!(created.0, Commit::new().put(r#"{"b":0}"#));
    assert!(changes::create(Commit::new(), "[]").is_err());
}

#[tokio::test]
async fn a_fake_entity_records_what_a_handler_does() {
    async fn place(order: &mut Entity<Value>, message: Message<i64>) -> Result<(), HandlerError> {
        order.state["placed"] = true.into();
        order.reserve("stock", "s", "items", message.data, Duration::from_secs(60));
        order.set_timer(Timer::new("expire", Schedule::after(Duration::from_secs(30))));
        order.send("payment", "p", "charge", &json!({"amount": 5}))
    }
    let mut order = Entity::fake_absent("order", "o");
    place(&mut order, Message::fake(2)).await.unwrap();
    assert_eq!(order.state, json!({"placed": true}));
    assert_eq!(order.reserved(), [(Position::new("stock", "s"), "items", 2)]);
    assert_eq!(order.timers()[0].name, "expire");
    let [sent] = &order.sent()[..] else {
        panic!("one message")
    };
    assert_eq!((&sent.to, &*sent.action), (&Position::new("payment", "p"), "charge"));
    assert_eq!(sent.data, json!({"amount": 5}));
}
