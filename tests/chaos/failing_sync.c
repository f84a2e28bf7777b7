// Preloaded into a server: each sync of a file below $FAILING_DIR removes the last byte of the file $FAILING_TRIGGER, and fails with EIO if that is an x.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_triggered(void) {
    char byte = 0;
    int trigger = open(getenv("FAILING_TRIGGER"), O_RDWR);
    off_t last = lseek(trigger, -1, SEEK_END);
    int is_taken = last >= 0 && read(trigger, &byte, 1) == 1 && ftruncate(trigger, last) == 0;
    close(trigger);
    return is_taken && byte == 'x';
}

int fdatasync(int descriptor) {
    char link[64], path[PATH_MAX] = {0};
    const char *dir = getenv("FAILING_DIR");
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    int is_below = readlink(link, path, sizeof path - 1) > 0 && strncmp(path, dir, strlen(dir)) == 0;
    if (is_below && is_triggered()) {
        errno = EIO;
        return -1;
    }
    return syscall(SYS_fdatasync, descriptor);
}
