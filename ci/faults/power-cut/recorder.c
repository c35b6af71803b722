// A disk that logs what it is asked to do. It serves the file FOLDER/disk over FUSE, for a loop device.
//
// usage: recorder CONTENT LOG FOLDER
//
// Each write and each flush is logged before it is answered, so an acknowledgement that depends on a flush has a later
// time than the flush. There is one thread, so the log has the true order. blocks.py reads the log.
#define FUSE_USE_VERSION 31
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fuse3/fuse.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

enum kind { WRITE = 1, FLUSH = 2, ZEROS = 3 };

// The bytes of a WRITE follow its event.
struct event {
    uint64_t time_ns, kind, offset, length;
};

static int content, log_file;

static void append(const void *data, size_t length) {
    if (write(log_file, data, length) != (ssize_t)length) {
        perror("recorder: the log");
        exit(1);
    }
}

static void log_event(enum kind kind, uint64_t offset, uint64_t length) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    struct event event = {now.tv_sec * 1000000000ull + now.tv_nsec, kind, offset, length};
    append(&event, sizeof event);
}

static int on_getattr(const char *path, struct stat *found, struct fuse_file_info *file) {
    if (strcmp(path, "/") == 0) {
        *found = (struct stat){.st_mode = S_IFDIR | 0700, .st_nlink = 2};
        return 0;
    }
    return strcmp(path, "/disk") == 0 && fstat(content, found) == 0 ? 0 : -ENOENT;
}

static int on_open(const char *path, struct fuse_file_info *file) {
    // The page cache would hold writes back, and change their order.
    file->direct_io = 1;
    return 0;
}

static int on_read(const char *path, char *data, size_t length, off_t offset, struct fuse_file_info *file) {
    ssize_t done = pread(content, data, length, offset);
    return done < 0 ? -errno : done;
}

// The loop device turns discards and requests to write zeros into this call.
static int on_fallocate(const char *path, int mode, off_t offset, off_t length, struct fuse_file_info *file) {
    if (!(mode & (FALLOC_FL_PUNCH_HOLE | FALLOC_FL_ZERO_RANGE))) return -EOPNOTSUPP;
    if (fallocate(content, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, offset, length) != 0) return -errno;
    log_event(ZEROS, offset, length);
    return 0;
}

static int on_write(const char *path, const char *data, size_t length, off_t offset, struct fuse_file_info *file) {
    // Zeros become holes, which keeps the log small and the images quick to copy.
    int is_zeros = length > 0 && data[0] == 0 && memcmp(data, data + 1, length - 1) == 0;
    if (is_zeros && on_fallocate(path, FALLOC_FL_PUNCH_HOLE, offset, length, file) == 0) return length;
    ssize_t done = pwrite(content, data, length, offset);
    if (done < 0) return -errno;
    log_event(WRITE, offset, done);
    append(data, done);
    return done;
}

static int on_fsync(const char *path, int is_data_only, struct fuse_file_info *file) {
    log_event(FLUSH, 0, 0);
    return 0;
}

int main(int count, char **words) {
    if (count != 4) {
        fputs("usage: recorder CONTENT LOG FOLDER\n", stderr);
        return 2;
    }
    content = open(words[1], O_RDWR);
    log_file = open(words[2], O_WRONLY | O_CREAT | O_TRUNC, 0600);
    if (content < 0 || log_file < 0) {
        perror("recorder");
        return 1;
    }
    const struct fuse_operations operations = {
        .getattr = on_getattr, .open = on_open, .read = on_read, .write = on_write, .fsync = on_fsync,
        .fallocate = on_fallocate,
    };
    // In the foreground, with a single thread.
    char *options[] = {words[0], "-f", "-s", words[3], NULL};
    return fuse_main(4, options, &operations, NULL);
}
