// Intercepts the syncs of a program that is started with LD_PRELOAD. Patterns are shell patterns for the synced path.
//
// SKIP_SYNCS=PATTERN   These syncs succeed without effect.
// SYNC_TRAP=FILE       Once FILE contains "N PATTERN", the process is killed before the Nth such sync.
// DIRECT_IO=off        O_DIRECT is refused. A loop device has no volatile cache, so it keeps a direct write even without a sync.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

// This needs seccomp, because Cairn opens these files without the C library.
static void refuse_direct_io(int call, int flags_argument) {
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[flags_argument])),
        BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, O_DIRECT, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EINVAL),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    if (prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program) != 0) abort();
}

__attribute__((constructor)) static void initialize(void) {
    if (strcmp(getenv("DIRECT_IO"), "off") != 0) return;
    refuse_direct_io(SYS_openat, 2);
#ifdef SYS_open
    refuse_direct_io(SYS_open, 1);
#endif
}

static void check_trap(const char *path) {
    static atomic_int matches;
    FILE *trap = fopen(getenv("SYNC_TRAP"), "re");
    if (!trap) return;
    int count;
    char pattern[256];
    if (fscanf(trap, "%d %255s", &count, pattern) == 2 && fnmatch(pattern, path, 0) == 0 && ++matches >= count) {
        dprintf(STDERR_FILENO, "killed before the sync of %s\n", path);
        kill(getpid(), SIGKILL);
    }
    fclose(trap);
}

static int intercept(long call, int descriptor) {
    char link[32], path[PATH_MAX] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (readlink(link, path, sizeof path - 1) < 0) abort();
    check_trap(path);
    const char *skipped = getenv("SKIP_SYNCS");
    return skipped && fnmatch(skipped, path, 0) == 0 ? 0 : syscall(call, descriptor);
}

int fsync(int descriptor) { return intercept(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return intercept(SYS_fdatasync, descriptor); }
