// A slow disk, loaded with LD_PRELOAD. It affects the files whose path contains MATCH. While the
// file SLOW exists, they are read at 1 MB/s. While HUNG exists, a read polls without end.
#define _GNU_SOURCE
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread64(int file, void *bytes, size_t count, off64_t offset) {
    char link[32];
    char path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, MATCH)) {
        while (access(HUNG, F_OK) == 0) {
            syscall(SYS_pread64, file, link, 1, 0);
            usleep(10000);
        }
        if (access(SLOW, F_OK) == 0) {
            usleep(count);
        }
    }
    return syscall(SYS_pread64, file, bytes, count, offset);
}

ssize_t pread(int file, void *bytes, size_t count, off_t offset) {
    return pread64(file, bytes, count, offset);
}
