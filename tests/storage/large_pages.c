/* Preload this to imitate a kernel whose memory pages have PAGE_BYTES, which must be defined.
 * The page cache still works with the real size. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdint.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

int getpagesize(void) { return PAGE_BYTES; }

long sysconf(int name) {
    if (name == _SC_PAGESIZE) return PAGE_BYTES;
    return ((long (*)(int))dlsym(RTLD_NEXT, "sysconf"))(name);
}

/* Files are mapped at the start of a large page. */
void *mmap64(void *address, size_t size, int protection, int flags, int file, off64_t offset) {
    if (!address && file >= 0) {
        long room = syscall(SYS_mmap, 0, size + PAGE_BYTES, PROT_NONE, MAP_PRIVATE | MAP_ANON, -1, 0);
        if (room == -1) return MAP_FAILED;
        address = (void *)(room + PAGE_BYTES - room % PAGE_BYTES);
        munmap((void *)room, size + PAGE_BYTES);
    }
    return (void *)syscall(SYS_mmap, address, size, protection, flags, file, offset);
}

void *mmap(void *address, size_t size, int protection, int flags, int file, off_t offset) {
    return mmap64(address, size, protection, flags, file, offset);
}

/* A large page is reported as resident if its first real page is. */
int mincore(void *address, size_t size, unsigned char *is_resident) {
    if ((uintptr_t)address % PAGE_BYTES) {
        errno = EINVAL;
        return -1;
    }
    for (size_t page = 0; page * PAGE_BYTES < size; page++) {
        if (syscall(SYS_mincore, (char *)address + page * PAGE_BYTES, 1, is_resident + page)) return -1;
    }
    return 0;
}
