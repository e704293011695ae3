/* For LD_PRELOAD: a sync of FILE does not return while FILE.hang exists. */

#define _GNU_SOURCE
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#define SUFFIX ".hang"

int fdatasync(int descriptor) {
    char link[64];
    char marker[PATH_MAX + sizeof SUFFIX] = "";

    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (readlink(link, marker, PATH_MAX) > 0) {
        strcat(marker, SUFFIX);
        while (access(marker, F_OK) == 0) {
            usleep(50000);
        }
    }
    return syscall(SYS_fdatasync, descriptor);
}
