#!/usr/bin/env bash
# `rclone sync` between two buckets removes the destination's copy of an object that is overwritten during the pass.
#
# Software: rclone 1.73.3 and MinIO 2025-01-20 (conda-forge).
# One would expect: S3 replaces an object atomically, so the destination ends with an old version or a new one.
# What happens: the server copies the newest version. rclone compares it with the checksum from its earlier listing, reports
# "corrupted on transfer", and deletes it. The version of the pass before is gone too.
# Output seen: the backup has state.json after a quiet pass, and lacks it after a pass beside a writer, with the default three tries.
# Known: rclone documents the comparison and --ignore-checksum. Its tracker wasn't searched for this result.
# What it means: a format whose root is one name that is overwritten often, such as "latest", loses just that object in a
# backup of a bucket in use. Give each root a name of its own, and keep it for longer than a pass takes.
set -euo pipefail

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
micromamba create --quiet --yes --prefix "$dir/tools" --channel conda-forge rclone=1.73.3 minio-server=2025.01.20.14.49.07 > /dev/null

unset "${!AWS_@}"
export PATH=$dir/tools/bin:$PATH HOME=$dir MINIO_UPDATE=off MINIO_BROWSER=off NO_PROXY=127.0.0.1 RCLONE_CONFIG=/dev/null
export RCLONE_CONFIG_S_TYPE=s3 RCLONE_CONFIG_S_PROVIDER=Minio RCLONE_CONFIG_S_ENDPOINT=http://127.0.0.1:9000
export RCLONE_CONFIG_S_ACCESS_KEY_ID=minioadmin RCLONE_CONFIG_S_SECRET_ACCESS_KEY=minioadmin
cat > run <<'SH'
trap 'kill $(jobs -p) 2> /dev/null; wait' EXIT
ip link set lo up
minio server --quiet --address 127.0.0.1:9000 objects > minio.log 2>&1 &
for _ in $(seq 100); do rclone mkdir s:live 2> /dev/null && break; sleep 0.2; done
write() { printf '{"version": %6d}' "$1" | rclone rcat s:live/state.json; }
write 0
rclone sync s:live s:backup
echo "quiet pass: $(rclone lsf s:backup)"
for version in $(seq 500); do write "$version"; sleep 0.3; done 2> /dev/null &
# The pause between requests stands for the other objects of a large bucket.
rclone sync s:live s:backup --checksum --tpslimit 0.4 2> sync.log
echo "busy pass: $(rclone lsf s:backup | wc -l) objects, $(grep -o -m 1 'corrupted on transfer' sync.log)"
SH
unshare --map-root-user --net bash run | tee seen

cat > expected <<'TEXT'
quiet pass: state.json
busy pass: 0 objects, corrupted on transfer
TEXT
diff expected seen && echo 'as described'
