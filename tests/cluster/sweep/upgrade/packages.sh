# The steps of `packages.rs`. OLD is the folder of the previous release.
set -Eo pipefail
source=$(realpath "$OLD"/source) tools=$REPO/target/clients
tests=$source/tests/cluster/http/packages
[ -e "$tools"/node_modules ] || { echo 'run `.ci/clients build` to install the tools' >&2; exit 1; }
PATH=$PATH:$tools/node_modules/.bin
export PYTHONPATH=$source/clients/python/src PYTHONDONTWRITEBYTECODE=1 ISX_BIN=$(dirname "$(command -v isxd)")

# These run the release's own tests.
pytest() { "$tools"/bin/python -c 'import isx; print(isx.__file__)' | grep -F "$source"; "$tools"/bin/pytest -p no:cacheprovider "$@"; }
python_client() { pytest "$tests"/test_{python,handlers,history}.py; }
python_applications() { pytest "$tests"/test_apps.py; pytest "$source"/examples/apps/patterns; }
python_workflows() { pytest "$tests"/test_workflows.py; }

# Makes the current folder a project with the release's TypeScript package.
install_package() {
    mkdir node_modules; ln -s "$tools"/node_modules/{.bin,@types,smol-toml,undici-types,zod} node_modules
    cp -r "$source"/clients/typescript node_modules/isx-client; tsc --project node_modules/isx-client
}
compile() { tsc --strict --skipLibCheck --module nodenext --target es2022 --lib es2023 --types node "$@"; }
typescript_client() {
    trap 'isxctl dev down' EXIT; isxctl dev up --presplit 3
    for service in advertiser free; do isxctl service create $service; done
    for service in batch tally; do isxctl service create $service --schema "$tests"/$service.toml; done
    isxctl service set tally --keep-history 1d
    isxctl schema apply --yes -f"$source"/examples/schemas/{advertiser,campaign,profile}.toml
    install_package; cp "$tests"/typed.ts "$tests"/typescript/* .; echo '{"type":"module"}' > package.json
    "$OLD"/isxctl client generate --lang typescript --package > schema.ts
    "$OLD"/isxctl client generate --lang typescript > standalone.ts
    compile typed.ts {applications,workflows}.test.ts; node typed.js '[]'
}
typescript_applications() { node applications.test.js; }
typescript_workflows() { node workflows.test.js; }

# The example applications use the cluster that is running.
copy_application() { cp -r "$source"/examples/apps/$1 .; ln -s "$tools" $1/.venv; }
run_bank() { copy_application bank; says 'total before: 800, after: 800' bank/run; }
run_orders() { copy_application orders; says 'charges: 7 captured, 3 voided' orders/run; }
run_mirror() {
    copy_application mirror; isxctl service set campaign --keep-history 1d --yes
    mirror/run campaign mirror.db & trap "kill $!" EXIT
    for name in spring autumn; do isxctl campaign put c-1 --data "{\"name\":\"$name\"}"; done
    await "$tools/bin/python -c \"import sqlite3; print(*sqlite3.connect('mirror.db').execute('SELECT new FROM changes'))\" | grep autumn"
}
run_ads() {
    copy_application ads; (cd ads; install_package)
    PORT=0 ads/run > ads.log & trap "kill $!" EXIT
    await 'grep ^Listening ads.log'; ads=$(grep -om1 'http://[^ ]*' ads.log)
    await 'shown=$(curl -fsX POST $ads/show/hiking | grep -o "/click/[^\"]*")'
    says confirmed curl -fsX POST "$ads$shown"
    isxctl entity ad patch boots --set ends_at=2020-01-01T00:00:00Z; await 'grep "boots: ended" ads.log'
    says ends_at curl -fsX POST $ads/extend/boots
    if finding PARKED; then exit 1; fi
}
