/* SPDX-License-Identifier: Apache-2.0 */
/* Creates TCP and unix sockets, all non-blocking and close-on-exec. Functions return a descriptor, which the caller
 * owns, or 0; on failure -1 with errno. */
#ifndef ZL_LOOP_SOCKET_H
#define ZL_LOOP_SOCKET_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/socket.h>

/* An address in the same form as in a snapshot: network order, IPv4 in the first four bytes. */
struct zl_address {
    uint8_t ip[16];
    uint16_t port;  /* host order */
    uint8_t family; /* 4 or 6 */
    bool is_udp;    /* for a listener: the port is one of UDP */
};

bool zl_address_eq(const struct zl_address *a, const struct zl_address *b);
bool zl_address_is_loopback(const struct zl_address *address);

/* Convert the address to the kernel's form. Returns its length. */
socklen_t zl_address_to_kernel(const struct zl_address *address, struct sockaddr_storage *out);
/* Convert an address from the kernel's form. An IPv4-mapped IPv6 address becomes an IPv4 address. Returns false for
 * other families. */
bool zl_address_from_kernel(const struct sockaddr_storage *in, struct zl_address *out);

#define ZL_ADDRESS_TEXT_BYTES 48
/* Write the text of the address without the port, as inet_ntop(3) does. Returns its length. It is written for each
 * request, so this avoids printf, which inet_ntop uses. */
size_t zl_address_text(const struct zl_address *address, char out[ZL_ADDRESS_TEXT_BYTES]);

/* Write the address as the host of a URL, and return its length. */
size_t zl_address_host(const struct zl_address *address, char out[ZL_ADDRESS_TEXT_BYTES + 2]);

/* Write the local address of a connection as the host of a URL, and return its length; 0: the peer has left. */
size_t zl_socket_local_host(int fd, char out[ZL_ADDRESS_TEXT_BYTES + 2]);

/* Return a listening socket with SO_REUSEPORT; for UDP, a bound one. A UDP socket that is bound to any address reports
 * to which address each datagram was sent. `backlog` is for TCP. `is_first`: fail with EADDRINUSE when another socket
 * already uses the port; SO_REUSEPORT alone would not report a socket of the same user. `is_freebind`: a virtual
 * address, which only this machine can reach. For its clients, and for those of a loopback address, BBR is replaced,
 * because its pacing slows them down. */
int zl_socket_listen(const struct zl_address *address, bool is_freebind, bool is_first, int backlog);

/* Choose the congestion control that a public TCP listener passes on to new connections: BBR if `prefers_bbr`, the
 * machine's default is cubic or Reno, and the kernel has BBR; otherwise that default. Loopback addresses keep theirs.
 */
void zl_socket_choose_congestion(int fd, const struct zl_address *address, bool prefers_bbr);

/* Replace cubic or Reno by BBR, if the kernel has it. Other algorithms stay. */
void zl_socket_switch_to_bbr(int fd);

/* Let the kernel load BBR if the connections of a listener at this address will switch to it. That needs CAP_NET_ADMIN,
 * which the worker lacks. */
void zl_socket_load_bbr(const struct zl_address *address);

/* Start to connect. The connection is complete when the descriptor becomes writable, possibly at once; SO_ERROR has the
 * result. */
int zl_socket_connect(const struct zl_address *address);

/* How an outgoing IPv4 connection appears to its peer. All zero: as any connection of this machine. */
struct zl_source {
    const uint8_t *ip; /* 4 bytes, borrowed: a foreign source address (IP_TRANSPARENT, needs CAP_NET_RAW); NULL: none */
    uint8_t dscp;
};

/* As zl_socket_connect, for TCP or UDP as `address` says. If the source address cannot be used, the connection comes
 * from an address of this machine. */
int zl_socket_connect_from(const struct zl_address *address, struct zl_source source);

/* Let the kernel probe the peer after `idle_s` of silence and then each `every_s`, and fail the connection after
 * `count` unanswered probes (tcp(7)). */
void zl_socket_keep_alive(int fd, int idle_s, int every_s, int count);

/* Return whether this errno of socket(2), connect(2) or accept(2) means that this machine lacks a resource, and says
 * nothing about the peer. */
bool zl_socket_is_resource_error(int error);

/* Return whether the connection has sent a packet again (tcp(7), TCP_INFO). */
bool zl_socket_has_retransmitted(int fd);

/* Return how many bytes the peer's kernel has acknowledged; 0 when this is unknown (tcp(7), TCP_INFO). */
uint64_t zl_socket_acked_bytes(int fd);

/* Return the shortest round trip of the connection; 0 when this is unknown. */
uint32_t zl_socket_min_rtt_us(int fd);
#define ZL_SOCKET_NEAR_US 1000u /* a peer with a shorter round trip is on this machine or in its network */

/* Return whether either side of a relay has acknowledged more bytes since the last call, which stored the sum in *seen.
 * While a peer reads slowly but steadily, its socket does not become writable until megabytes were sent, so the
 * connection only appears to be idle. Returns false when all sent bytes were acknowledged. */
bool zl_socket_has_either_acked_more(int fd, int other_fd, uint64_t *seen);

/* Create a SOCK_SEQPACKET unix socket that listens at `path` with mode 0600, and replaces an existing file.
 * ENAMETOOLONG past 107 bytes. */
int zl_socket_listen_unix(const char *path, int backlog);
int zl_socket_connect_unix(const char *path);

/* Make close() send a reset. */
void zl_socket_reset_on_close(int fd);

#endif
