//! Restores into a live cluster.
use super::on;
use crate::support::Sandbox;

#[test]
#[ignore = "slow"]
fn deleted_documents_return_with_their_links_and_spent_budgets() {
    let script = r#"
        new_cluster a 1
        isxctl service create advertiser --replicas 1 --timeout 60s
        isxctl schema apply -f"$REPO"/examples/schemas/{advertiser,campaign,profile}.toml --timeout 60s
        await 'isxctl campaign put c-1 --data "{\"name\":\"a\"}" && isxctl campaign get c-1 | grep status'
        await 'isxctl profile put p-0 --data {} && isxctl profile get p-0 | grep reach'
        for n in 1 2 3; do isxctl campaign put c-$n --wait children --data '{"name":"a","budget":10,"profiles":[{"key":"p-'$n'","reach":7}]}'; done
        isxctl campaign put c-4 --data '{"name":"a"}' --ttl 1h
        reserve() { isxctl activity reserve profile/p-0 campaign/$1 --resource budget --amount $2 --deadline 1h; }
        reserve c-1 10; isxctl activity confirm profile/p-0 campaign/c-1 1
        await delivered; isxctl backup create --to b

        isxctl profile delete p-1 --yes; isxctl campaign delete c-1 --yes; isxctl campaign delete c-4 --yes
        for n in 2 3; do isxctl campaign patch c-$n --set name=b; done
        reserve c-3 1
        await "isxctl audit -o plain --columns call,about,times | awk '/^Delete.campaign/ { n += \$3 } END { exit n != 2 }'"
        says 'c-2 +differs in name' isxctl restore plan --from b --service campaign
        fails 13 'create 3 and overwrite 0' isxctl restore run --from b --only-missing
        fails 3 'no entity `c-9`' isxctl restore run --from b --service campaign --key c-1 --key c-9 --yes
        fails 3 . isxctl campaign get c-1

        says 'missing +3 created' isxctl restore run --from b --only-missing --yes
        fails 5 '0 of 10 are left' reserve c-1 1
        await 'isxctl campaign get c-1 2>&1 | grep -E "reach 7"'
        says '"c-4".*"expires"' isxctl campaign export
        says '"b"' isxctl campaign get c-2
        says 'missing +4 created' isxctl restore run --from b --service campaign --as earlier --yes --timeout 60s
        says '"a"' isxctl entity earlier get c-3
        fails 10 'c-3 +it has open reservations' isxctl restore run --from b --service campaign --prefix c- --yes
        says '"a"' isxctl campaign get c-2
        says '"b"' isxctl campaign get c-3

        says 'same +1 ' isxctl restore plan --from b --service campaign --key c-4
        isxctl campaign put c-4 --data '{"name":"a"}' --ttl 20m
        says 'c-4 +differs in its expiry' isxctl restore plan --from b --service campaign --key c-4"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "slow"]
fn a_child_is_not_restored_into_the_cascade_of_a_deleted_parent() {
    let script = r#"
        new_cluster a 1
        echo 'service = "shelf"
              child_relation.books = { service = "book", on_delete = "cascade" }
              child_relation.lamps = { service = "lamp", on_delete = "detach" }' > shelf.toml
        for child in book lamp; do printf 'service = "%s"\nparent_relation.shelf.service = "shelf"' $child > $child.toml; done
        isxctl schema apply --create -f{shelf,book,lamp}.toml --timeout 60s
        isxctl entity shelf put old --wait children --data '{"books":[{"key":"moved"},{"key":"gone"}],"lamps":[{"key":"l"}]}'
        await delivered; isxctl backup create --to b
        isxctl entity shelf put new --data {}
        isxctl entity book patch moved --set shelf=new; await delivered
        isxctl entity shelf delete old --yes --wait children; await delivered
        isxctl entity lamp delete l --yes

        says 'refused +2 that cannot be written' isxctl restore plan --from b --service book
        fails 10 'book/moved +its parent shelf/old is deleted' isxctl restore run --from b --service book --yes
        says 'missing +1 created' isxctl restore run --from b --service lamp --yes
        await delivered
        says '"new"' isxctl entity book get moved
        says '^\{\}$' isxctl entity lamp get l -o plain

        says 'missing +2 to be created' isxctl restore plan --from b --service book --service shelf
        says 'changed +1 overwritten' isxctl restore run --from b --service book --service shelf --yes
        await delivered
        for book in moved gone; do says '"old"' isxctl entity book get $book; done"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "slow"]
fn a_timer_whose_message_is_parked_does_not_fire_again() {
    let script = r#"
        new_cluster a 1
        echo 'service = "bill"
              fields = { n = { type = "integer" }, open = { type = "boolean" } }
              accept = [{ call = "fee", from = "bill", if = ["open = true"], ops = [{ op = "inc", path = "n", value = 1 }] }]' > bill.toml
        isxctl service create bill --replicas 1 --schema bill.toml --timeout 60s
        timer='{"name":"t","action":"fee","afterSeconds":4}'
        isxctl entity bill commit b --data '{"put":{"n":0,"open":true},"timers":['$timer']}'
        isxctl backup create --to b
        isxctl entity bill patch b --set open=false
        await '[ "$(isxctl entity bill timers b -o name)" = "" ] && delivered'
        isxctl restore run --from b --service bill --yes
        # On a slow machine the timer fires before the patch, and nothing is parked.
        if isxctl activity list --parked | grep bill/b; then
            says '^$' isxctl entity bill timers b -o name
            says '"n": 0' isxctl entity bill get b
            isxctl backup create --to parked
            isxctl activity park bill/b bill/b --because test
            isxctl activity retry bill/b bill/b
            isxctl backup create --to outstanding
            isxctl entity bill patch b --set n=0 --set open=false
            says 'unsettled +1 ' isxctl restore plan --from parked --service bill
            isxctl entity bill patch b --set open=true
            isxctl activity unpark bill/b bill/b
        fi
        await 'isxctl entity bill get b | grep "\"n\": 1"'
        if [ -e outstanding ]; then
            await delivered; says 'outside effect' isxctl restore plan --from outstanding --service bill
        fi"#;
    on(&Sandbox::empty(), "a", script);
}
