set -E
trap 'echo "failed: $BASH_COMMAND" >&2' ERR

lines() { printf '%s\n' "$@"; }
create() { isxctl service create "$@" --replicas 1; }
# `holds SERVICE KEY DOCUMENT`
holds() { diff <(isxctl entity "$1" get "$2" -o plain -q) - <<< "$3"; }
# `advice CODE COMMAND...` runs the first command that the failure suggests.
advice() { fails "$1" '^try' "${@:2}"; eval "$("${@:2}" 2>&1 | sed -n 's/^try *//p' | head -1)"; }

keys_of_other_stores() {
    lines '{"_id":{"$oid":"65a1f0c2e4b0a1b2c3d4e5f6"},"at":{"$date":"2024-01-12T10:00:00Z"}}' | isxctl campaign import -
    holds campaign 65a1f0c2e4b0a1b2c3d4e5f6 '{"_id":"65a1f0c2e4b0a1b2c3d4e5f6","at":"2024-01-12T10:00:00Z"}'
    lines '{"Item":{"pk":{"S":"user#1"},"visits":{"N":"3"}}}' | gzip > dynamo.gz
    advice 10 isxctl campaign import dynamo.gz
    says '0 new, 1 replaced' isxctl campaign import dynamo.gz --key-field Item.pk.S
    holds campaign 'user#1' '{"pk":"user#1","visits":3}'
    lines '{"id":1}' '{"id":9007199254740993}' > numbers
    advice 10 isxctl campaign import numbers --key-field ID
    holds campaign 9007199254740993 '{"id":9007199254740993}'
    isxctl campaign get 1 -o jsonl > got
    curl -fsK dev/curl https://isx.internal/v1/campaign > listed
    for file in got listed; do advice 10 isxctl profile import $file; done
    diff <(isxctl campaign export -q) <(isxctl profile export -q)
}

exact_values() {
    lines '[{"key":"a","document":{"id":9007199254740993,"price":19.90}}]' | isxctl campaign import -
    holds campaign a '{"id":9007199254740993,"price":19.90}'
    printf '\357\273\277id,name,zip\r\nb,Zoë,01730\r\n' | isxctl campaign import -
    holds campaign b '{"id":"b","name":"Zoë","zip":"01730"}'
    printf 'id,name\r\nc,Zo\353\r\n' > windows.csv
    advice 17 isxctl campaign import windows.csv
    holds campaign c '{"id":"c","name":"Zoë"}'
    lines 'service = "plan"' 'fields.budget.type = "integer"' | create plan --schema -
    lines 'id;budget' 'a;25.000' 'b;1.000' 'c;1.5' | fails 17 --decimal isxctl entity plan import -
    lines country,id DE,11 DE,12 FR,13 > countries.csv
    says '3 new' advice 17 isxctl campaign import countries.csv
    fails 10 'line 3.*`DE`' isxctl campaign import countries.csv --key-field country
    lines 'service = "stock"' 'fields = { id.type = "string", count.type = "integer" }' | create stock --schema -
    lines id,count d,3 e, | isxctl entity stock import -
    holds stock d '{"id":"d","count":3}'; holds stock e '{"id":"e"}'
}

true_counts() {
    printf '{"key":"%s","document":{"n":%s}}\n' x 1 y 2 x 3 > twice
    fails 10 'line 3.*`x`' isxctl campaign import twice --dry-run
    for flag in --dry-run --yes; do says '2 new, 1 replaced' isxctl campaign import twice --duplicates replace $flag; done
    holds campaign x '{"n":3}'

    lines 'service = "team"' 'child_relation.members = { service = "member", on_delete = "cascade" }' > team.toml
    lines 'service = "member"' 'fields.age.type = "integer"' 'fields.size.type = "json"' 'parent_relation.team.service = "team"' > member.toml
    create team; create member; isxctl schema apply -f team.toml -f member.toml
    isxctl entity team put t --wait children --data '{"members":[{"key":"m1"},{"key":"m2"}]}'
    for service in team member; do isxctl entity $service export --out $service.jsonl; done
    isxctl entity team delete t --yes --wait children
    for flag in --dry-run --yes; do fails 10 'import the parents first' isxctl entity member import member.jsonl $flag; done
    says '1 new, 0 replaced' isxctl entity team import team.jsonl
    says '2 new, 0 replaced' isxctl entity member import member.jsonl
    await delivered; isxctl entity member export | diff - member.jsonl

    gzip < twice | head -c -4 | fails 17 truncated isxctl campaign import -
}

messages() {
    fails 17 'is empty' isxctl campaign put a -f /dev/null
    fails 5 'has no keys' isxctl shard split s-2 --keys-from /dev/null --dry-run
    seq -f c%07g 200000 | fails 5 '1000 keys' isxctl shard split s-2 --keys-from - --dry-run
    lines '[' '{}' ']' | fails 17 'JSON array' isxctl batch -f -
    lines '{"op":"put","service":"campaign","key":"a","key":"b","document":{}}' | fails 17 'occurs twice' isxctl batch -f -
    printf '{"op":"put","service":"campaign","key":"first","document":%s}\n' {} '{"a":1,"a":2}' | fails 17 'line 2' isxctl batch -f -
    fails 3 '' isxctl campaign get first
    printf 'service\302\240= "campaign"\n' > space.toml
    fails 17 'no-break space.*line 1 column 8' isxctl schema check -f space.toml
    fails 78 'no-break space' isxd check-config --config space.toml
    fails 5 'create x --replicas 1' isxctl service create x
}

csv_export() {
    create copy
    isxctl campaign put =k --ttl 1h --data '{"f":"=1+1","n":-5,"s":"5","e":"","l":[1.50,null]}'
    says 'backup create' isxctl campaign export --prefix = --format csv --out all.csv
    grep -F "'=k,'=1+1,-5,'5,',\"[1.50,null]\"," all.csv
    isxctl entity copy import all.csv
    diff <(isxctl campaign export --prefix = -q) <(isxctl entity copy export -q)
}

# Of 600 records, the even ones below 20 are invalid, and the last repeats the first key.
interruptions() {
    { echo id,n; seq 599 | sed -E 's/^1?[02468]$/&,too,many/; t; s/.*/&,"two\nlines"/'; echo 1,again; } | gzip > table
    { printf [; seq 599 | sed -E 's/^1?[02468]$/&,/; t; s/.*/{"id":&},/' | tr -d '\n'; echo '{"id":1}]'; } > array
    for file in table array; do
        create $file
        import="isxctl entity $file import $file --key-field id --duplicates reject --rejects $file.rejects --resume"
        wanted=0
        for signal in INT KILL INT; do
            $import --rate 10 &
            wanted=$((wanted + 25))
            await '(($(isxctl entity $file export -q | wc -l) >= wanted))'
            kill -$signal $!; wait $! || (($? > 128))
        done
        fails 4 'had other options' $import --merge
        fails 4 'had other options' ${import/--duplicates reject/--duplicates replace}
        fails 10 '10 records were rejected' $import
        [ "$(isxctl entity $file export -q | wc -l) $(sort -u $file.rejects | wc -l) $(wc -l < $file.rejects)" = '590 10 10' ]
    done
}

some_columns() {
    lines 'service = "ad"' '[fields]' 'name = { type = "string", required = true }' 'budget.type = "integer"' \
        'status = { type = "enum", values = ["active", "paused"], default = "active" }' | create ad --schema -
    isxctl entity ad put a --data '{"name":"Spring","budget":100,"status":"paused"}' --ttl 1h
    lines id,budget a,200 > budgets.csv
    fails 17 'or --merge' isxctl entity ad import budgets.csv
    says '0 new, 1 updated' isxctl entity ad import budgets.csv --merge
    holds ad a '{"name":"Spring","budget":200,"status":"paused"}'
    says expires isxctl entity ad export
    lines id,budget typo,1 | fails 10 'line 2.*name' isxctl entity ad import - --merge

    lines id,name a,Summer b,Autumn > names.csv
    fails 10 'line 2.*would remove.*`budget`.*--merge.*--replace' isxctl entity ad import names.csv
    holds ad a '{"name":"Spring","budget":200,"status":"paused"}'
    says 'would remove.*`budget` \(1 entity\), .*`status` \(1 entity\)' isxctl entity ad import names.csv --replace --dry-run -q
    says 'to keep those that it lacks: isxctl entity ad import names.csv .*--merge' isxctl entity ad import names.csv --replace --dry-run
    says 'removed.*`budget`.*`isx.expires`' isxctl entity ad import names.csv --replace -q
    holds ad a '{"name":"Summer","status":"active"}'
    isxctl entity ad import names.csv -o jsonl | grep -F '"removedFields":[]'

    isxctl campaign put m --data '{"n":7}'
    lines id,n m,0 | says 'would turn.*`n`' isxctl campaign import - --merge --dry-run
    lines id,n m,0 | says 'would turn.*`n`' isxctl campaign import - --replace --key-field id --dry-run
    lines id,n m,0 | says 'gives the columns their types' isxctl campaign import - --merge --dry-run
    lines '{"key":"m","document":{"n":"0"}}' | isxctl campaign import - --replace --dry-run > retyped 2>&1
    grep 'would turn' retyped; fails 1 '' grep 'gives the columns' retyped
    says 'also holds if `z` is missing.*z exists' isxctl campaign patch m --if 'z != null' --set n=1 --dry-run
}

children_of_two_records() {
    lines '{"key":"t1","document":{"members":[{"key":"same"}]}}' '{"key":"t2","document":{"members":[{"key":"same"}]}}' > shared
    fails 10 'line 2.*the child member/same too' isxctl entity team import shared
    fails 3 '' isxctl entity team get t2
    # A rejected record neither gains the child by its repeat, nor keeps its other children from later records.
    local second='{"key":"t2","document":{"members":[{"key":"free"},{"key":"same"}]}}'
    lines "$(head -1 shared)" "$second" "$second" '{"key":"t4","document":{"members":[{"key":"free"}]}}' > repeated
    fails 10 '2 put' isxctl entity team import repeated
    fails 3 '' isxctl entity team get t2
    says t4 isxctl entity member get free
    says 'such as member/same, and any one' isxctl entity team import shared --duplicates replace
    head -1 shared | sed p | says '2 put' isxctl entity team import - --duplicates replace
    for _ in 1 2; do lines '{"key":"t3","document":{"members":[{},{}]}}' | isxctl entity team import -; done
    await delivered; [ "$(isxctl entity member list --prefix t3 -o name | xargs)" = 't3:members:1 t3:members:2' ]

    isxctl entity team put t5 --wait children --data '{"members":[{"key":"stored","age":7},{"key":"also"}]}'
    lines '{"key":"t6","document":{"members":[{"key":"stored"},{"key":"also"}]}}' > taking
    says 'would take children from other parents, in: `members` \(2 entities\)' isxctl entity team import taking --replace --dry-run
    says 'sets to null: `members\[\].age` \(1 entity\)$' isxctl entity team import taking --replace --dry-run
    lines '{"key":"t5","document":{"members":[{"key":"stored","age":8}]}}' > keeping
    isxctl entity team import keeping -o jsonl | grep -F '"warnings":[]' | grep -F '"removedFields":[]'
    lines '{"key":"t5","document":{"members":[{"key":"stored","age":8,"size":"8"}]}}' > retyping
    isxctl entity member put stored --data '{"age":8,"size":8,"team":"t5"}'
    says 'would turn.*members\[\].size' isxctl entity team import retyping --replace --dry-run
    isxctl entity member put stored --data '{"age":8,"team":"t5"}' --ttl 1h
    says 'members\[\].isx.expires' isxctl entity team import keeping --replace
    await '! isxctl entity member export --prefix stored -q | grep expires'
    says 'may still be refused: isxctl activity list --parked' isxctl entity team import keeping --replace
}

# Range scans, scans of a whole service and reads by key find the same losses.
losses_of_large_families() {
    local order step
    for order in ordered hashed; do
        lines "service = 'crew_$order'" "child_relation.hands = { service = 'hand_$order', on_delete = 'cascade' }" > crew.toml
        lines "service = 'hand_$order'" "parent_relation.crew.service = 'crew_$order'" \
            "fields = { age.type = 'integer', pad.type = 'string' }" > hand.toml
        create crew_$order; create hand_$order --key-order $order
        isxctl schema apply -f crew.toml -f hand.toml
        # The first 200 children take several pages.
        seq 1001 1200 | sed "s/.*/{\"key\":\"h&\",\"document\":{\"age\":1,\"pad\":\"$(printf %06000d 0)\"}}/" | isxctl entity hand_$order import -
        seq 1201 1240 | sed 's/.*/{"key":"h&","document":{"age":1}}/' | isxctl entity hand_$order import -
        [ $order = hashed ] || isxctl shard split "$(isxctl shard list -o name --service hand_$order)" --at h1220 --yes
        # Every stored child, then every twentieth. The first and the last key are not stored, and the order is reversed.
        for step in 1 20; do
            lines "{\"key\":\"c\",\"document\":{\"hands\":[{\"key\":\"z\"},$(seq -s, -f '{"key":"h%g"}' 1240 -$step 1001),{\"key\":\"a\"}]}}" > crew
            says "hands\[\].age. \($((240 / step)) entities\), .hands\[\].pad. \($((200 / step)) entities\)" isxctl entity crew_$order import crew --replace --dry-run
        done
        lines "{\"key\":\"c\",\"document\":{\"hands\":[$(seq -s, -f '{"key":"h%g"}' 1231 1240)]}}" > crew
        says 'hands\[\].age. \(10 entities\)$' isxctl entity crew_$order import crew --replace --dry-run
        # Enough children for a scan of the whole service, after a first range of other entities that ends the range scans.
        isxctl entity crew_$order put other --wait children --data '{"hands":[{"key":"h1239","age":2}]}'
        isxctl entity hand_$order put h1238 --data '{"age":3}' --ttl 1h
        lines "{\"key\":\"c\",\"document\":{\"hands\":[{\"key\":\"a\"},$(seq -s, -f '{"key":"h%g","age":1}' 1235 1500)]}}" > crew
        says 'sets to null: .hands\[\].isx.expires. \(1 entity\)$' isxctl entity crew_$order import crew --replace --dry-run
        says 'other parents, in: .hands. \(1 entity\)' isxctl entity crew_$order import crew --replace --dry-run
    done
}

# Both scans cross the middle shard, which is down and holds none of the file's children.
children_beside_a_lost_shard() {
    settle
    lines "service = 'crew'" "child_relation.hands = { service = 'hand', on_delete = 'cascade' }" > crew.toml
    lines "service = 'hand'" "parent_relation.crew.service = 'crew'" "fields.age.type = 'integer'" > hand.toml
    isxctl service create crew; create hand --cuts m,n
    isxctl schema apply -f crew.toml -f hand.toml
    lines '{"key":"a1","document":{"age":1}}' '{"key":"z1","document":{"age":1}}' | isxctl entity hand import -
    isxctl dev kill "$(isxctl shard list -o plain --columns LEADER --service hand --filter START=m)"
    await 'isxctl entity crew list && isxctl schema show hand'
    lines "{\"key\":\"c\",\"document\":{\"hands\":[$(seq -s, -f '{"key":"a%g"}' 200),{\"key\":\"z1\"}]}}" > crew
    says 'hands\[\].age. \(2 entities\)' isxctl entity crew import crew --replace --dry-run --timeout 3s

    lines '{"key":"c","document":{"hands":[{"key":"m1"}]}}' > lost
    if isxctl entity crew import lost --timeout 1s --patience 6s 2> stopped; then return 1; fi
    says '^1$' grep -c '^note: retrying .* up to 6s.*reading the child hand/m1' stopped
    says 'stopped before line 1: not done within ([6-9]|[1-9][0-9])s.*reading the child hand/m1' cat stopped
    isxctl entity crew put b --data '{}' --ttl 1h
    { lines '{"key":"b","document":{}}'; cat lost; } > partly
    if isxctl entity crew import partly --replace --dry-run --timeout 1s --patience 1s 2> stopped; then return 1; fi
    says 'would remove .*isx.expires' cat stopped
    fails 1 '^0$' grep -c -- --merge stopped
}

many_lost_fields() {
    lines 'service = "wide"' 'fields = { o.type = "json", v.type = "integer", n = { type = "number", default = 1.0 }, l = { type = "json", default = [1] } }' |
        create wide --schema -
    local members; members=$(seq -s, -f '"k%g":1' 60)
    isxctl entity wide put a --data "{\"o\":{$members},\"n\":1}"
    isxctl entity wide put b --data "{\"o\":{$members},\"v\":1,\"n\":1}" --ttl 1h
    lines '{"key":"a","document":{"o":{}}}' '{"key":"b","document":{"o":{}}}' > narrow
    says 'null: .isx.expires. \(1 entity\), .o.k1. .*, .v. \(1 entity\), and perhaps more' isxctl entity wide import narrow --replace --dry-run --parallel 1
    says 'more fields may be affected' isxctl entity wide import narrow --replace --dry-run -o json

    isxctl entity wide put c --data '{"v":1,"l":[ 1.0 ]}'
    lines '{"id":"c","v":1}' '{"id":"c"}' '{"id":"c"}' > repeated
    create loose; isxctl entity loose put c --data '{"id":"c","v":1}'
    lines '{"key":"c","document":{}}' | says 'null: .v. \(1 entity\)$' isxctl entity wide import - --replace --dry-run
    says 'null: .v. \(1 entity\)$' isxctl entity loose import repeated --replace --duplicates replace --key-field id --dry-run
    says 'null: .v. \(1 entity\)$' isxctl entity loose import repeated --replace --duplicates replace --key-field id

    isxctl entity loose put odd --data "{$members}"
    for key in u1 u2; do isxctl entity loose put $key --data '{"z":1}'; done
    lines '{"id":"odd"}' '{"id":"u1"}' '{"id":"u2"}' > emptied
    says '.z. \(2 entities\), and perhaps more' isxctl entity loose import emptied --replace --key-field id --parallel 1
}

merges_beside_pools_and_children() {
    lines 'service = "fund"' 'fields.cash.type = "integer"' '[pool.cash]' | create fund --schema -
    spent() { lines '{"key":"f","document":{"cash":200},"confirmed":{"cash":'$1'}}' | isxctl entity fund import - --merge; }
    spent 160; spent 60
    says '"confirmed":."cash":160' isxctl entity fund export
    lines '{"key":"f","document":{"cash":200},"confirmed":{"cash":60}}' > older.jsonl
    says '"warnings": \[\]' isxctl entity fund import older.jsonl -o json
    says '"confirmed":."cash":160' isxctl entity fund export
    sed 's/60/170/' older.jsonl | isxctl entity fund import -
    lines 'service = "till"' 'fields.money.type = "integer"' '[pool.money]' | create till --schema -
    for rename in jsonl:cash jsonl:CASH csv:cash csv:CASH csv:2; do
        isxctl entity fund export --format ${rename%:*} | isxctl entity till import - --rename ${rename#*:}=money
        says '"confirmed":."money":170' isxctl entity till export
        isxctl entity till delete f --yes
    done
    lines '{"key":"g","document":{"cash":100,"money":10},"confirmed":{"cash":90,"money":2}}' > both.jsonl
    lines 'isx.key,cash,money,isx.confirmed' 'g,100,10,"{""cash"":90,""money"":2}"' > both.csv
    for file in both.jsonl both.csv; do
        isxctl entity till import $file --ignore money --rename cash=money
        says '"money":100.,"confirmed":."money":90' isxctl entity till export
        isxctl entity till delete g --yes
    done
    sed 's/,"money":10//' both.jsonl | fails 10 'two confirmed amounts' isxctl entity till import - --rename cash=money
    create poolless; says 'amounts are left out.*such as .cash' isxctl entity poolless import older.jsonl -q
    lines 'service = "spread"' 'fields.cash.type = "integer"' '[pool.cash]' | create spread --schema - --key-order hashed
    isxctl entity spread import older.jsonl
    says '"warnings": \[\]' isxctl entity spread import older.jsonl -o json
    sed 's/60/50/' older.jsonl | isxctl entity spread import -
    says '"confirmed":."cash":60' isxctl entity spread export

    cp "$REPO"/examples/schemas/*.toml .
    create advertiser; isxctl schema apply -f advertiser.toml -f campaign.toml -f profile.toml --allow-breaking
    lines '{"key":"p","document":{"profiles":[{"key":"c"}]}}' | fails 10 'would replace children' isxctl campaign import - --merge
}

lost_items() {
    lines '{"Item":{"pk":{"S":"a:b"},"sk":{"S":"c"}}}' '{"Item":{"pk":{"S":"a"},"sk":{"S":"b:c"}}}' > joined
    fails 10 'line 2.*`a:b:c`' isxctl campaign import joined --key-field pk --key-field sk
    lines '{"Item":{"user":{"S":"u1"},"id":{"N":"1"}}}' '{"Item":{"user":{"S":"u2"},"id":{"N":"1"}}}' > orders
    fails 10 'check --key-field' isxctl campaign import orders --key-field id
    lines '{"Items":[{"pk":{"S":"a"}}],"LastEvaluatedKey":{"pk":{"S":"a"}}}' > scan
    says 'only a part' isxctl campaign import scan --key-field pk --replace -q
}
