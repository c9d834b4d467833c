/* SPDX-License-Identifier: Apache-2.0 */
/* Creates sockets. Each function closes its descriptor when it fails. */
#include "loop/socket.h"

#include <errno.h>
#include <linux/tcp.h>
#include <netinet/in.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

#define CONGESTION_NAME_BYTES 16 /* TCP_CA_NAME_MAX */

bool zl_address_eq(const struct zl_address *a, const struct zl_address *b) {
    return a->family == b->family && a->port == b->port && a->is_udp == b->is_udp &&
           memcmp(a->ip, b->ip, sizeof a->ip) == 0;
}

socklen_t zl_address_to_kernel(const struct zl_address *address, struct sockaddr_storage *out) {
    memset(out, 0, sizeof *out);
    if (address->family == 4) {
        struct sockaddr_in *in4 = (struct sockaddr_in *)out;
        in4->sin_family = AF_INET;
        in4->sin_port = htons(address->port);
        memcpy(&in4->sin_addr, address->ip, 4);
        return sizeof *in4;
    }
    struct sockaddr_in6 *in6 = (struct sockaddr_in6 *)out;
    in6->sin6_family = AF_INET6;
    in6->sin6_port = htons(address->port);
    memcpy(&in6->sin6_addr, address->ip, 16);
    return sizeof *in6;
}

bool zl_address_from_kernel(const struct sockaddr_storage *in, struct zl_address *out) {
    memset(out, 0, sizeof *out);
    if (in->ss_family == AF_INET) {
        const struct sockaddr_in *in4 = (const struct sockaddr_in *)in;
        out->family = 4;
        out->port = ntohs(in4->sin_port);
        memcpy(out->ip, &in4->sin_addr, 4);
        return true;
    }
    if (in->ss_family != AF_INET6)
        return false;
    const struct sockaddr_in6 *in6 = (const struct sockaddr_in6 *)in;
    out->port = ntohs(in6->sin6_port);
    if (IN6_IS_ADDR_V4MAPPED(&in6->sin6_addr)) {
        out->family = 4;
        memcpy(out->ip, in6->sin6_addr.s6_addr + 12, 4);
        return true;
    }
    out->family = 6;
    memcpy(out->ip, &in6->sin6_addr, 16);
    return true;
}

static char *put_decimal(char *out, unsigned byte) {
    if (byte > 99)
        *out++ = (char)('0' + byte / 100);
    if (byte > 9)
        *out++ = (char)('0' + byte / 10 % 10);
    *out++ = (char)('0' + byte % 10);
    return out;
}

static char *put_ip4(char *out, const uint8_t *ip) {
    for (int i = 0; i < 4; i++) {
        out = put_decimal(out, ip[i]);
        *out++ = '.';
    }
    return out - 1;
}

static char *put_hex(char *out, unsigned group) {
    int shift = group > 0xfff ? 12 : group > 0xff ? 8 : group > 0xf ? 4 : 0;
    for (; shift >= 0; shift -= 4)
        *out++ = "0123456789abcdef"[group >> shift & 0xf];
    return out;
}

/* The first of the longest runs of at least two zero groups is written as "::" (RFC 5952 §4.2). */
static char *put_ip6(char *out, const uint8_t *ip) {
    unsigned groups[8];
    int gap = -1, gap_groups = 1;
    for (int i = 0; i < 8; i++)
        groups[i] = (unsigned)ip[2 * i] << 8 | ip[2 * i + 1];
    for (int i = 0, run = 0; i < 8; i++) {
        run = groups[i] == 0 ? run + 1 : 0;
        if (run > gap_groups) {
            gap = i + 1 - run;
            gap_groups = run;
        }
    }
    for (int i = 0; i < 8; i++) {
        if (i == gap) {
            *out++ = ':';
            i += gap_groups - 1;
            if (i == 7)
                *out++ = ':';
            continue;
        }
        if (i > 0)
            *out++ = ':';
        if (i == 6 && gap == 0 && (gap_groups == 6 || (gap_groups == 5 && groups[5] == 0xffff)))
            return put_ip4(out, ip + 12); /* the same form as inet_ntop(3) */
        out = put_hex(out, groups[i]);
    }
    return out;
}

size_t zl_address_text(const struct zl_address *address, char out[ZL_ADDRESS_TEXT_BYTES]) {
    char *end = address->family == 4 ? put_ip4(out, address->ip) : put_ip6(out, address->ip);
    *end = '\0';
    return (size_t)(end - out);
}

size_t zl_address_host(const struct zl_address *address, char out[ZL_ADDRESS_TEXT_BYTES + 2]) {
    bool is_ip6 = address->family == 6;
    size_t bytes = zl_address_text(address, out + is_ip6);
    if (is_ip6) {
        out[0] = '[';
        out[++bytes] = ']';
        bytes++;
    }
    return bytes;
}

size_t zl_socket_local_host(int fd, char out[ZL_ADDRESS_TEXT_BYTES + 2]) {
    struct sockaddr_storage name;
    socklen_t name_bytes = sizeof name;
    struct zl_address local;
    if (getsockname(fd, (struct sockaddr *)&name, &name_bytes) == -1 || !zl_address_from_kernel(&name, &local))
        return 0;
    return zl_address_host(&local, out);
}

static int close_and_fail(int fd) {
    int saved = errno;
    close(fd);
    errno = saved;
    return -1;
}

static int set_flag(int fd, int level, int option) {
    int one = 1;
    return setsockopt(fd, level, option, &one, sizeof one);
}

/* Create an unbound socket for the address's family and transport. UDP sockets do not set SO_REUSEADDR, because any
 * other process that also sets it could then take over the port. SO_REUSEPORT requires the same user. */
static int make_socket(const struct zl_address *address, bool is_freebind, bool is_shared) {
    int family = address->family == 4 ? AF_INET : AF_INET6, type = address->is_udp ? SOCK_DGRAM : SOCK_STREAM;
    int fd = socket(family, type | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd == -1)
        return -1;
    if ((!address->is_udp && set_flag(fd, SOL_SOCKET, SO_REUSEADDR) == -1) ||
        (is_shared && set_flag(fd, SOL_SOCKET, SO_REUSEPORT) == -1))
        return close_and_fail(fd);
    if (family == AF_INET6 && set_flag(fd, IPPROTO_IPV6, IPV6_V6ONLY) == -1)
        return close_and_fail(fd);
    if (is_freebind &&
        (family == AF_INET ? set_flag(fd, IPPROTO_IP, IP_FREEBIND) : set_flag(fd, IPPROTO_IPV6, IPV6_FREEBIND)) == -1)
        return close_and_fail(fd);
    return fd;
}

static int bind_socket(const struct zl_address *address, bool is_freebind, bool is_shared) {
    int fd = make_socket(address, is_freebind, is_shared);
    if (fd == -1)
        return -1;
    struct sockaddr_storage name;
    socklen_t name_bytes = zl_address_to_kernel(address, &name);
    return bind(fd, (struct sockaddr *)&name, name_bytes) == -1 ? close_and_fail(fd) : fd;
}

/* Let replies come from the address that got the datagram, and make the buffers large enough for a burst of many
 * clients: 4 MiB as root, otherwise as much as the administrator allows (net.core.rmem_max). */
static int configure_udp(const struct zl_address *address, int fd) {
    static const uint8_t ANY[16];
    const int room = 4 << 20;
    if (memcmp(address->ip, ANY, sizeof ANY) == 0 &&
        (address->family == 4 ? set_flag(fd, IPPROTO_IP, IP_PKTINFO) : set_flag(fd, IPPROTO_IPV6, IPV6_RECVPKTINFO)) ==
            -1)
        return -1;
    for (int i = 0; i < 2; i++)
        if (setsockopt(fd, SOL_SOCKET, i == 0 ? SO_RCVBUFFORCE : SO_SNDBUFFORCE, &room, sizeof room) == -1 &&
            setsockopt(fd, SOL_SOCKET, i == 0 ? SO_RCVBUF : SO_SNDBUF, &room, sizeof room) == -1)
            return -1;
    return 0;
}

bool zl_address_is_loopback(const struct zl_address *address) {
    static const uint8_t LOOPBACK6[16] = {[15] = 1};
    return address->family == 4 ? address->ip[0] == 127 : memcmp(address->ip, LOOPBACK6, sizeof LOOPBACK6) == 0;
}

/* Write the socket's congestion control to `name`; empty if it is unknown. */
static void read_congestion(int fd, char name[CONGESTION_NAME_BYTES]) {
    socklen_t name_bytes = CONGESTION_NAME_BYTES - 1;
    memset(name, 0, CONGESTION_NAME_BYTES);
    if (getsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, name, &name_bytes) == -1)
        name[0] = '\0';
}

/* Avoid BBR for clients on this machine. BBR distributes sending over time, with a timer for every 64 KiB. Locally
 * there is no queue that this could keep short, and the timers take longer than sending the bytes. Other algorithms
 * that the administrator has chosen are kept. */
static void avoid_bbr(int fd) {
    char name[CONGESTION_NAME_BYTES];
    read_congestion(fd, name);
    if (strncmp(name, "bbr", 3) != 0)
        return;
    if (setsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, "cubic", 5) == -1)
        setsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, "reno", 4); /* available in every kernel and for every user */
}

/* Cubic and Reno, the defaults of distributions, take each lost packet for congestion. That slows down visitors on
 * Wi-Fi and mobile networks, which lose packets for other reasons. Any other default is the administrator's choice. */
static bool is_loss_based(const char *name) { return strcmp(name, "cubic") == 0 || strcmp(name, "reno") == 0; }

void zl_socket_switch_to_bbr(int fd) {
    char name[CONGESTION_NAME_BYTES];
    read_congestion(fd, name);
    if (is_loss_based(name))
        setsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, "bbr", 3);
}

void zl_socket_load_bbr(const struct zl_address *address) {
    int fresh = zl_address_is_loopback(address) ? -1 : make_socket(address, false, false);
    if (fresh == -1)
        return;
    zl_socket_switch_to_bbr(fresh);
    close(fresh);
}

void zl_socket_choose_congestion(int fd, const struct zl_address *address, bool prefers_bbr) {
    char usual[CONGESTION_NAME_BYTES], current[CONGESTION_NAME_BYTES];
    int fresh = zl_address_is_loopback(address) ? -1 : make_socket(address, false, false);
    if (fresh == -1)
        return;
    read_congestion(fresh, usual);
    close(fresh);
    const char *wanted = prefers_bbr && is_loss_based(usual) ? "bbr" : usual;
    read_congestion(fd, current);
    if (strcmp(current, wanted) != 0) /* with CAP_NET_ADMIN, the kernel loads the module; ENOENT: it has none */
        setsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, wanted, (socklen_t)strlen(wanted));
}

int zl_socket_listen(const struct zl_address *address, bool is_freebind, bool is_first, int backlog) {
    if (is_first) {
        int probe = bind_socket(address, is_freebind, false);
        if (probe == -1)
            return -1;
        close(probe);
    }
    int fd = bind_socket(address, is_freebind, true);
    if (fd == -1)
        return -1;
    if (address->is_udp)
        return configure_udp(address, fd) == -1 ? close_and_fail(fd) : fd;
    if (is_freebind || zl_address_is_loopback(address))
        avoid_bbr(fd); /* accepted sockets inherit this */
    if (set_flag(fd, IPPROTO_TCP, TCP_NODELAY) == -1 ||
        listen(fd, backlog) == -1) /* accepted sockets inherit NODELAY */
        return close_and_fail(fd);
    return fd;
}

/* Return the socket's TCP_INFO; all zero when it is not available. */
static struct tcp_info read_tcp_info(int fd) {
    struct tcp_info info = {0};
    socklen_t bytes = sizeof info;
    return getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &bytes) == 0 ? info : (struct tcp_info){0};
}

uint64_t zl_socket_acked_bytes(int fd) { return read_tcp_info(fd).tcpi_bytes_acked; }

uint32_t zl_socket_min_rtt_us(int fd) { return read_tcp_info(fd).tcpi_min_rtt; }

bool zl_socket_has_retransmitted(int fd) { return read_tcp_info(fd).tcpi_total_retrans > 0; }

bool zl_socket_has_either_acked_more(int fd, int other_fd, uint64_t *seen) {
    const struct tcp_info one = read_tcp_info(fd), other = read_tcp_info(other_fd);
    uint64_t before = *seen;
    if (one.tcpi_unacked + one.tcpi_notsent_bytes + other.tcpi_unacked + other.tcpi_notsent_bytes == 0)
        return false;
    *seen = one.tcpi_bytes_acked + other.tcpi_bytes_acked;
    return *seen != before;
}

bool zl_socket_is_resource_error(int error) {
    return error == EMFILE || error == ENFILE || error == ENOMEM || error == ENOBUFS || error == EADDRNOTAVAIL;
}

/* The port is left to connect(2), which needs it to be unique for this peer only. After a failure the socket is
 * unbound. */
static void bind_foreign(int fd, const uint8_t ip[4]) {
    struct sockaddr_in name = {.sin_family = AF_INET};
    memcpy(&name.sin_addr, ip, 4);
    if (set_flag(fd, IPPROTO_IP, IP_TRANSPARENT) == 0 && set_flag(fd, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT) == 0)
        (void)!bind(fd, (struct sockaddr *)&name, sizeof name);
}

static int connect_socket(const struct zl_address *address, int type, struct zl_source source) {
    int fd = socket(address->family == 4 ? AF_INET : AF_INET6, type | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd == -1)
        return -1;
    struct sockaddr_storage name;
    socklen_t name_bytes = zl_address_to_kernel(address, &name);
    int tos = source.dscp << 2;
    if (type == SOCK_STREAM && set_flag(fd, IPPROTO_TCP, TCP_NODELAY) == -1)
        return close_and_fail(fd);
    if (address->family == 4 && tos != 0 && setsockopt(fd, IPPROTO_IP, IP_TOS, &tos, sizeof tos) == -1)
        return close_and_fail(fd);
    if (address->family == 4 && source.ip != NULL)
        bind_foreign(fd, source.ip);
    if (connect(fd, (struct sockaddr *)&name, name_bytes) == -1 && errno != EINPROGRESS)
        return close_and_fail(fd);
    return fd;
}

int zl_socket_connect(const struct zl_address *address) {
    return connect_socket(address, SOCK_STREAM, (struct zl_source){0});
}

int zl_socket_connect_from(const struct zl_address *address, struct zl_source source) {
    return connect_socket(address, address->is_udp ? SOCK_DGRAM : SOCK_STREAM, source);
}

/* These calls fail only for a descriptor that is no TCP socket. TCP_KEEPIDLE comes last, because only that option
 * subtracts the silence so far from the timer. */
void zl_socket_keep_alive(int fd, int idle_s, int every_s, int count) {
    set_flag(fd, SOL_SOCKET, SO_KEEPALIVE);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &every_s, sizeof every_s);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &count, sizeof count);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle_s, sizeof idle_s);
}

static int unix_socket(const char *path, struct sockaddr_un *name) {
    *name = (struct sockaddr_un){.sun_family = AF_UNIX};
    size_t bytes = strlen(path);
    if (bytes >= sizeof name->sun_path) {
        errno = ENAMETOOLONG;
        return -1;
    }
    memcpy(name->sun_path, path, bytes);
    return socket(AF_UNIX, SOCK_SEQPACKET | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
}

/* The socket is bound under a temporary name, then renamed. So a client finds either the old socket, or a listening one
 * with the right mode. */
int zl_socket_listen_unix(const char *path, int backlog) {
    struct sockaddr_un name;
    char fresh[sizeof name.sun_path + 8];
    int length = snprintf(fresh, sizeof fresh, "%s.new", path);
    if (length < 0 || (size_t)length >= sizeof name.sun_path) {
        errno = ENAMETOOLONG;
        return -1;
    }
    int fd = unix_socket(fresh, &name);
    if (fd == -1)
        return -1;
    if (unlink(fresh) == -1 && errno != ENOENT)
        return close_and_fail(fd);
    /* fchmod before bind determines the mode with which the file is created (except for bits that the umask removes).
     */
    if (fchmod(fd, 0600) == -1 || bind(fd, (struct sockaddr *)&name, sizeof name) == -1)
        return close_and_fail(fd);
    if (chmod(fresh, 0600) == -1 || listen(fd, backlog) == -1 || rename(fresh, path) == -1) {
        int saved = errno;
        unlink(fresh);
        errno = saved;
        return close_and_fail(fd);
    }
    return fd;
}

int zl_socket_connect_unix(const char *path) {
    struct sockaddr_un name;
    int fd = unix_socket(path, &name);
    if (fd == -1)
        return -1;
    return connect(fd, (struct sockaddr *)&name, sizeof name) == -1 ? close_and_fail(fd) : fd;
}

void zl_socket_reset_on_close(int fd) {
    static const struct linger RESET = {.l_onoff = 1, .l_linger = 0};
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &RESET, sizeof RESET); /* fails only for an invalid descriptor */
}
