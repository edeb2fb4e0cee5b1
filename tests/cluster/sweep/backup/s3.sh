# Backs up to SeaweedFS on loopback, and restores from there. $PORTS are eight free ports.
weed=$REPO/target/seaweedfs/bin/weed
[ -x "$weed" ] || micromamba create --yes --quiet --prefix "$REPO/target/seaweedfs" --channel conda-forge seaweedfs
read -ra port <<< "$PORTS"
unset "${!AWS_@}"
export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test-secret AWS_ENDPOINT_URL=http://127.0.0.1:${port[6]}
echo '{"identities":[{"name":"test","credentials":[{"accessKey":"test","secretKey":"test-secret"}],"actions":["Admin","Read","Write","List"]}]}' > s3.json
mkdir weed
"$weed" server -dir=weed -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=50 \
    -master.port=${port[0]} -master.port.grpc=${port[1]} -volume.port=${port[2]} -volume.port.grpc=${port[3]} \
    -filer.port=${port[4]} -filer.port.grpc=${port[5]} -s3 -s3.port=${port[6]} -s3.port.grpc=${port[7]} -s3.port.iceberg=0 \
    -s3.config=s3.json &> weed.log &
server=$!
trap 'kill -9 $server 2> /dev/null || true' EXIT

new_cluster a 1
fill 5000
put() { kill -0 $server || { cat weed.log; exit 1; }; curl -fsS -X PUT --aws-sigv4 aws:amz:us-east-1:s3 --user test:test-secret "$AWS_ENDPOINT_URL/$1" -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' 2> /dev/null; }
await 'put backups'
printf '%064d\n' 7 > key
there=('s3://backups/team a/prod/' --key-file key)
isxctl backup create --to "${there[@]}"
fill 30
isxctl backup create --to "${there[@]}"
says 'kept +1 backup' isxctl backup prune --keep 1 --yes --from "${there[@]}"
says '5000 entities' isxctl backup verify --from "${there[@]}"
expected=$(contents)
new_cluster new 1
isxctl restore run --yes --from "${there[@]}"
[ "$(contents)" = "$expected" ]

# A continuous backup, and a standby of it.
follow --to "${there[@]}"
fill 60; expected=$(contents); time=$(next_second)
isxctl campaign put later --data {}
stop collector KILL
isxctl backup follow --to "${there[@]}" --once
latest=$(contents)
new_cluster earlier 1
isxctl restore run --yes --from "${there[@]}" --at "$time"
[ "$(contents)" = "$expected" ]
new_cluster standby 1
isxctl standby follow --yes --once --from "${there[@]}"
isxctl standby promote --yes --from "${there[@]}"
[ "$(contents)" = "$latest" ]

fails 3 'no backups' isxctl backup list --from s3://backups/team
AWS_SECRET_ACCESS_KEY=wrong fails 6 'cannot read' isxctl backup list --from "${there[@]}"
kill -9 $server
fails 7 'cannot read .*refused' isxctl backup create --to "${there[@]}"
