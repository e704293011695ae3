/* Usage: disk MICROSECONDS FILE
 *
 * Covers FILE with a disk image in memory, whose every fsync takes MICROSECONDS. A loop device
 * turns each cache flush into such an fsync, so the delay applies to any program and system call.
 */
#define _GNU_SOURCE
#define FUSE_USE_VERSION 31

#include <fuse.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#define IMAGE_BYTES (4L << 30)

static char *image;
static useconds_t flush_us;

static size_t within_image(size_t size, off_t offset) {
    size_t remaining = offset < IMAGE_BYTES ? IMAGE_BYTES - offset : 0;
    return size < remaining ? size : remaining;
}

static void *on_init(struct fuse_conn_info *connection, struct fuse_config *config) {
    config->direct_io = 1; /* the file system on the loop device has its own cache */
    return nullptr;
}

static int on_getattr(const char *path, struct stat *status, struct fuse_file_info *file) {
    status->st_mode = S_IFREG | S_IRUSR | S_IWUSR;
    status->st_nlink = 1;
    status->st_size = IMAGE_BYTES;
    return 0;
}

static int on_read(const char *path, char *buffer, size_t size, off_t offset,
                   struct fuse_file_info *file) {
    size = within_image(size, offset);
    memcpy(buffer, image + offset, size);
    return size;
}

static int on_write(const char *path, const char *buffer, size_t size, off_t offset,
                    struct fuse_file_info *file) {
    size = within_image(size, offset);
    memcpy(image + offset, buffer, size);
    return size;
}

static int on_fsync(const char *path, int is_data_only, struct fuse_file_info *file) {
    usleep(flush_us);
    return 0;
}

static const struct fuse_operations operations = {
    .init = on_init,
    .getattr = on_getattr,
    .read = on_read,
    .write = on_write,
    .fsync = on_fsync,
};

int main(int argc, char **argv) {
    flush_us = atoi(argv[1]);
    int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE;
    image = mmap(nullptr, IMAGE_BYTES, PROT_READ | PROT_WRITE, flags, -1, 0);
    if (image == MAP_FAILED) {
        perror("cannot allocate the disk image");
        return 1;
    }
    /* In the foreground, and with one thread, so that requests queue behind a flush. */
    char *options[] = {argv[0], "-f", "-s", argv[2]};
    return fuse_main(4, options, &operations, nullptr);
}
