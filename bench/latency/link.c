/* Usage: link MICROSECONDS DEVICE
 *
 * Creates a network device that reflects each IPv4 packet after MICROSECONDS. Every address behind
 * the device therefore leads back to this machine. Unlike netem, this needs no kernel module but TUN.
 */
#define _GNU_SOURCE

#include <err.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <netinet/ip.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/queue.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000L

struct packet {
    STAILQ_ENTRY(packet) next;
    long due_ns;
    size_t size;
    char data[];
};

static STAILQ_HEAD(, packet) in_flight = STAILQ_HEAD_INITIALIZER(in_flight);

static long now_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * NS_PER_S + time.tv_nsec;
}

static int create_device(const char *name) {
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
    strncpy(request.ifr_name, name, IFNAMSIZ - 1);
    int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (device < 0 || ioctl(device, TUNSETIFF, &request) < 0)
        err(1, "cannot create the device %s", name);
    return device;
}

/* The checksums stay valid, because they add up both addresses. */
static void swap_addresses(struct iphdr *header) {
    in_addr_t source = header->saddr;
    header->saddr = header->daddr;
    header->daddr = source;
}

static void receive_all(int device, long delay_ns) {
    static char buffer[IP_MAXPACKET];
    ssize_t size;
    while ((size = read(device, buffer, sizeof buffer)) > 0) {
        if (buffer[0] >> 4 != IPVERSION)
            continue;
        struct packet *packet = malloc(sizeof *packet + size);
        if (!packet)
            err(1, "cannot queue a packet");
        packet->due_ns = now_ns() + delay_ns;
        packet->size = size;
        memcpy(packet->data, buffer, size);
        swap_addresses((struct iphdr *)packet->data);
        STAILQ_INSERT_TAIL(&in_flight, packet, next);
    }
}

/* Returns the time until the next packet is due. */
static long deliver_due(int device) {
    while (!STAILQ_EMPTY(&in_flight)) {
        struct packet *packet = STAILQ_FIRST(&in_flight);
        long wait_ns = packet->due_ns - now_ns();
        if (wait_ns > 0)
            return wait_ns;
        if (write(device, packet->data, packet->size) < 0)
            err(1, "cannot deliver a packet");
        STAILQ_REMOVE_HEAD(&in_flight, next);
        free(packet);
    }
    return NS_PER_S;
}

int main(int argc, char **argv) {
    long delay_ns = atol(argv[1]) * 1000;
    struct pollfd device = {.fd = create_device(argv[2]), .events = POLLIN};
    for (;;) {
        receive_all(device.fd, delay_ns);
        long wait_ns = deliver_due(device.fd);
        struct timespec timeout = {wait_ns / NS_PER_S, wait_ns % NS_PER_S};
        ppoll(&device, 1, &timeout, nullptr);
    }
}
