#!/usr/bin/env bash
# Under qemu-user, statx says that a file can't be used with direct I/O, although direct I/O works.
#
# Software: qemu-user 7.2 of Debian 12, on Linux 6.1 or newer. TMPDIR must be on ext4 or XFS.
# One would expect: the emulator returns the kernel's alignments, or clears STATX_DIOALIGN in the mask if it doesn't know them.
# What happens: it passes the kernel's mask on, but leaves the fields zero. By statx(2), zero means "not supported".
# Output seen: "reported 1, supported 1, written 4096" without the emulator, and "reported 1, supported 0, written 4096" with it.
# Known: no report was found.
# What it means: a storage engine that asks before it uses O_DIRECT refuses to start, or falls back to the page cache, when its
# image runs on another processor. stx_mnt_id is zero too, which tells the emulator from the kernel.
set -euo pipefail

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq "qemu-user=$(apt-cache madison qemu-user | grep -o '1:7\.2[^ ]*' | head -n 1)" 2> /dev/null
dpkg-deb --extract qemu-user_*.deb .

cat > ask.c <<'C'
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

static _Alignas(4096) char block[4096];

int main(void) {
    struct statx facts;
    int file = open("file", O_RDWR | O_CREAT | O_DIRECT, 0600);
    if (statx(file, "", AT_EMPTY_PATH, STATX_DIOALIGN, &facts)) return 1;
    printf("reported %d, supported %d, written %zd\n", !!(facts.stx_mask & STATX_DIOALIGN), !!facts.stx_dio_offset_align,
           write(file, block, sizeof block));
}
C
cc -static -o ask ask.c
./ask | grep -x "reported 1, supported 1, written 4096"
"usr/bin/qemu-$(uname -m)" ./ask | grep -x "reported 1, supported 0, written 4096"
