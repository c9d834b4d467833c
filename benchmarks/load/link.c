/* SPDX-License-Identifier: Apache-2.0
 * link NAME NEAR_PID FAR_PID MBIT RTT_MS QUEUE_MS LOSS_PERCENT BURST: a slow link between the network namespaces of two
 * processes, for kernels without netem. Creates the TUN device NAME in both, and prints "ready". Each direction has the given rate,
 * half of the round trip as its delay, and a queue that drops packets once it is QUEUE_MS long. It also loses
 * LOSS_PERCENT of the packets, in runs of BURST on average (Gilbert's model); the random numbers are always the same. */
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <stdbool.h>
#include <sys/ioctl.h>

#include "net.h"

#define MTU_BYTES 1500
#define PACKETS   8192 /* in one direction; 100 Mbit/s for 120 ms are 1,000 full packets */
#define IDLE_NS   100000000u

struct packet {
    uint64_t due_ns;
    size_t len;
    uint8_t bytes[MTU_BYTES];
};

struct direction {
    int from_fd, to_fd;
    uint64_t busy_until_ns; /* when the last queued packet has left the queue */
    size_t first, count;
    bool is_losing; /* the last packet was lost */
    struct packet ring[PACKETS];
};

struct shape {
    double byte_ns;
    uint64_t delay_ns, queue_ns;
    double loss, burst;
};

static int open_device(const char *name, const char *pid) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%s/ns/net", pid);
    int space = open(path, O_RDONLY);
    if (space == -1 || setns(space, CLONE_NEWNET) == -1)
        die(path);
    close(space);
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
    snprintf(request.ifr_name, sizeof request.ifr_name, "%s", name);
    int fd = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (fd == -1 || ioctl(fd, TUNSETIFF, &request) == -1)
        die("/dev/net/tun");
    return fd;
}

static bool loses_packet(struct direction *d, const struct shape *shape) {
    double begins = shape->loss / (1 - shape->loss) / shape->burst;
    double chance = shape->burst <= 1 ? shape->loss : d->is_losing ? 1 - 1 / shape->burst : begins;
    return d->is_losing = drand48() < chance;
}

static void take_packets(struct direction *d, const struct shape *shape) {
    for (;;) { /* one slot always stays free, to read a packet that is dropped */
        struct packet *p = &d->ring[(d->first + d->count) % PACKETS];
        ssize_t len = read(d->from_fd, p->bytes, sizeof p->bytes);
        if (len == -1 && errno == EAGAIN)
            return;
        if (len == -1)
            die("read");
        uint64_t now = now_ns(), start_ns = d->busy_until_ns > now ? d->busy_until_ns : now;
        if (start_ns - now > shape->queue_ns || d->count == PACKETS - 1 || loses_packet(d, shape))
            continue;
        d->busy_until_ns = start_ns + (uint64_t)((double)len * shape->byte_ns);
        p->due_ns = d->busy_until_ns + shape->delay_ns;
        p->len = (size_t)len;
        d->count++;
    }
}

/* Return the nanoseconds until the next packet is due. */
static uint64_t deliver_packets(struct direction *d) {
    for (; d->count > 0; d->first = (d->first + 1) % PACKETS, d->count--) {
        const struct packet *p = &d->ring[d->first];
        uint64_t now = now_ns();
        if (p->due_ns > now)
            return p->due_ns - now;
        if (write(d->to_fd, p->bytes, p->len) == -1 && errno != EIO) /* EIO: the device is not up yet */
            die("write");
    }
    return IDLE_NS;
}

int main(int argc, char **argv) {
    static struct direction down, up;
    if (argc != 9) {
        fprintf(stderr, "usage: link NAME NEAR_PID FAR_PID MBIT RTT_MS QUEUE_MS LOSS_PERCENT BURST\n");
        return 2;
    }
    const struct shape shape = {8000 / atof(argv[4]), (uint64_t)(atof(argv[5]) * 5e5), (uint64_t)(atof(argv[6]) * 1e6),
                                atof(argv[7]) / 100, atof(argv[8])};
    srand48(1);
    down.from_fd = up.to_fd = open_device(argv[1], argv[2]);
    up.from_fd = down.to_fd = open_device(argv[1], argv[3]);
    puts("ready");
    fflush(stdout);
    for (;;) {
        uint64_t down_ns = deliver_packets(&down), up_ns = deliver_packets(&up);
        uint64_t wait_ns = down_ns < up_ns ? down_ns : up_ns;
        struct timespec wait = {(time_t)(wait_ns / 1000000000u), (long)(wait_ns % 1000000000u)};
        struct pollfd ends[] = {{down.from_fd, POLLIN, 0}, {up.from_fd, POLLIN, 0}};
        if (ppoll(ends, 2, &wait, NULL) == -1 && errno != EINTR)
            die("ppoll");
        if (ends[0].revents != 0)
            take_packets(&down, &shape);
        if (ends[1].revents != 0)
            take_packets(&up, &shape);
    }
}
