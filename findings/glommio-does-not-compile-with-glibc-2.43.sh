#!/usr/bin/env bash
# No program that depends on glommio compiles with glibc 2.43.
#
# Software: glommio 0.9.0, with glibc 2.43 and GCC 16 of Debian unstable.
# One would expect: `cargo build` works as with glibc 2.36.
# What happens: glommio's build script stops at "invalid application of 'sizeof' to incomplete type 'struct open_how'".
# Its copy of liburing has a configure script, which looks for that structure with _GNU_SOURCE defined. glibc 2.43 has
# it then, so liburing leaves out its own definition. But the build script compiles liburing without _GNU_SOURCE.
# Output seen: the error above without LDFLAGS; "ok" with LDFLAGS=-U_GNU_SOURCE.
# Known: lxc (issue 4644) and rr (issue 4037) broke over the same change of glibc. No issue of glommio was found.
# What it means: set LDFLAGS=-U_GNU_SOURCE, as .cargo/config.toml does. The configure script passes LDFLAGS to the
# compiler last, so it then probes the headers as the build sees them.
#
# Needs root, Debian and rustup. The packages are unpacked into a temporary folder; nothing is installed.
set -euo pipefail

dir=$(mktemp -d)
trap 'rm -rf --one-file-system "$dir"' EXIT
chmod 755 "$dir"
cd "$dir"

mkdir -p lists/partial cache/archives/partial root/{dev,proc,tmp,rust,program}
touch status
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
[ -n "$mirror" ] || { echo "apt knows no source of Debian: run apt-get update"; exit 1; }
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" > sid.list
apt=(apt-get -qq -o "Dir::Etc::sourcelist=$dir/sid.list" -o Dir::Etc::sourceparts=- -o "Dir::State::lists=$dir/lists"
    -o "Dir::State::status=$dir/status" -o "Dir::Cache=$dir/cache" -o Acquire::Languages=none)
"${apt[@]}" update
"${apt[@]}" install --download-only --no-install-recommends -y base-files coreutils dash gcc grep libc6-dev sed zlib1g
for package in cache/archives/*.deb; do dpkg-deb --extract "$package" root; done
ln -s gcc root/usr/bin/cc
# The build script runs `git submodule update`, and ignores the result.
ln -s true root/usr/bin/git
echo "glibc $(dpkg-deb --field cache/archives/libc6-dev_*.deb Version)"

cd root/program
cargo init --quiet --vcs none
cargo add --quiet glommio@=0.9.0
mkdir .cargo
cargo vendor 2> /dev/null > .cargo/config.toml
cd "$dir"

# Runs cargo in the new root. `cargo check` runs build scripts, too.
check() {
    unshare --mount sh -ec 'mount --bind "$0" root/rust; mount --rbind /dev root/dev; mount --rbind /proc root/proc
        exec chroot root env -i -C /program HOME=/tmp PATH=/rust/bin:/usr/bin "$@" cargo check --quiet --offline' \
        "$(rustc --print sysroot)" "$@" 2>&1
}

if check > errors; then echo "it compiles"; exit 1; fi
grep -m1 -o "invalid application of 'sizeof' to incomplete type 'struct open_how'" errors || { cat errors; exit 1; }
check LDFLAGS=-U_GNU_SOURCE
echo ok
echo 'as described'
