/* SPDX-License-Identifier: Apache-2.0
 * counters.h: the shared memory with the data plane's counters. The supervisor creates this memfd, the worker writes
 * it, and the control process maps it read-only. It outlives the worker, and also the supervisor when a new one takes
 * over.
 *
 * Layout: header · worker lanes · endpoint keys · backend table · blocks. A block has a thread's own counters, one
 * record per endpoint slot, and one per backend slot. Each thread of each running worker has its own block; two workers
 * run while one takes over from the other. When a worker has exited, another one may get its block and continues its
 * counts. Blocks from blocks_used on were never used. Readers must find everything through the header's offsets and
 * strides, never through sizeof: a later version may add fields to a record, behind the existing ones.
 *
 * The memfd has a large address range, but few of its pages are allocated. So read records that may be unused with
 * pread(2), which allocates nothing; reading them through a mapping does.
 *
 * Counters only increase. Each has one writer (its thread), which uses relaxed loads and stores. All threads write the
 * backend table. Gauges (`open…`) go up and down; when a worker crashes, the supervisor subtracts its share. When a
 * slot is assigned to another key, the thread clears its record before it first counts for the new key; until then the
 * record's `key` shows readers that it belongs to the old one. Times are CLOCK_MONOTONIC. */
#ifndef ZL_COUNTERS_H
#define ZL_COUNTERS_H

#include <assert.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#define ZL_COUNTERS_MAGIC          UINT64_C(0x0052544e434c5a00) /* the bytes "\0ZLCNTR\0" */
#define ZL_COUNTERS_VERSION        2u
#define ZL_COUNTERS_ENDPOINT_SLOTS 4096u  /* endpoints use 4 KiB each per thread; unused pages take no memory */
#define ZL_COUNTERS_BACKEND_SLOTS  16384u /* backends use 128 B each, and 2 KiB each per thread */
#define ZL_COUNTERS_MAX_THREADS    128u   /* threads of one worker */
#define ZL_COUNTERS_MAX_BLOCKS     256u   /* threads of all workers together */
#define ZL_COUNTERS_LANES          8u     /* simultaneous workers: one serves, one starts, the others drain */

/* Latency buckets: 8 for each power of two of microseconds, so that a bucket is at most an eighth as wide as its lower
 * edge. Values 0..7 have the buckets 0..7. From 8 on, bucket = 8 * (floor(log2 v) - 2) + the three bits below the
 * highest one. The last bucket also counts everything above it; it starts at 15 * 2^25 µs (503 s). Lower edge of bucket
 * b >= 8: (8 + b % 8) << (b / 8 - 1). */
#define ZL_LATENCY_STEPS   8u
#define ZL_LATENCY_BUCKETS 216u

/* The protocol of a request (struct zl_counters_endpoint.protocols). */
enum zl_protocol {
    ZL_PROTOCOL_HTTP10 = 0,
    ZL_PROTOCOL_HTTP11 = 1,
    ZL_PROTOCOL_HTTP2 = 2,
    ZL_PROTOCOL_WEBSOCKET = 3, /* accepted upgrades, over HTTP/1.1 or HTTP/2 */
    ZL_PROTOCOL_GRPC = 4,
    ZL_PROTOCOL_TCP = 5, /* connections, including passed-through TLS */
    ZL_PROTOCOL_UDP = 6, /* sessions */
    ZL_PROTOCOL_HTTP3 = 7,
};
#define ZL_PROTOCOLS 8u

/* TLS version of a client's connection. */
enum zl_tls_version {
    ZL_TLS_NONE = 0,
    ZL_TLS_12 = 1,
    ZL_TLS_13 = 2,
};
#define ZL_TLS_VERSIONS 4u

/* Why a request, a connection to a backend, or a connection of layer 4 failed. Each failure has one reason. */
enum zl_reason {
    ZL_REASON_NONE = 0,
    /* refused by the proxy */
    ZL_REASON_BAD_REQUEST = 1, /* invalid HTTP in a head or body */
    ZL_REASON_NO_ROUTE = 2,
    ZL_REASON_HEAD_TOO_LARGE = 3, /* the head or the request target is too large */
    ZL_REASON_BODY_TOO_LARGE = 4,
    ZL_REASON_NOT_IMPLEMENTED = 5, /* a method, coding or version that is not supported */
    ZL_REASON_FORBIDDEN = 6,       /* no client certificate, or a peer that is not allowed */
    ZL_REASON_RATE_LIMITED = 7,
    ZL_REASON_CONNECTION_LIMIT = 8, /* the limit of the endpoint, or --max-connections */
    ZL_REASON_MEMORY = 9,           /* refused to stay below the memory limit */
    ZL_REASON_DESCRIPTORS = 10,
    ZL_REASON_NO_BACKEND = 11,
    ZL_REASON_CIRCUIT = 12, /* every backend has reached its limits */
    ZL_REASON_HOLD_FULL = 13,
    ZL_REASON_HOLD_TIMEOUT = 14,
    ZL_REASON_DRAINING = 15,
    /* failures of the backend */
    ZL_REASON_CONNECT_FAILED = 16,
    ZL_REASON_CONNECT_TIMEOUT = 17,
    ZL_REASON_BACKEND_TLS = 18,     /* the backend's TLS handshake or certificate failed */
    ZL_REASON_BACKEND_CLOSED = 19,  /* the backend closed the connection before or during the response */
    ZL_REASON_BACKEND_TIMEOUT = 20, /* the response's head did not arrive in time */
    ZL_REASON_BACKEND_IDLE = 21,    /* the rest of the response's body did not arrive in time */
    ZL_REASON_BAD_RESPONSE = 22,    /* invalid HTTP */
    /* failures of the client */
    ZL_REASON_CLIENT_GONE = 23,    /* the client closed the connection, or reset the stream */
    ZL_REASON_CLIENT_TIMEOUT = 24, /* the client was too slow in sending or receiving */
    ZL_REASON_CLIENT_TLS = 25,     /* the client's TLS handshake failed */
    ZL_REASON_FLOOD = 26,          /* a limit against HTTP/2 floods was exceeded */
    ZL_REASON_BAD_STATUS =
        28, /* the backend answered with an error: a reason for its ejection, not for a failed request */
    ZL_REASON_INTERNAL = 27, /* out of memory, or a bug */
};
#define ZL_REASONS         32u
#define ZL_BACKEND_REASONS 30u /* the reasons of failed attempts are below this */

/* The result of a cache lookup: how an entry answered, or why the response was not stored. */
enum zl_cache_result {
    ZL_CACHE_NONE = 0, /* the endpoint has no cache, or a rule answered first */
    /* an entry answered */
    ZL_CACHE_HIT = 1,
    ZL_CACHE_STALE = 2,  /* an expired one, while it is refreshed */
    ZL_CACHE_OUTAGE = 3, /* an expired one, in place of an error */
    /* the app was asked, and its response was stored */
    ZL_CACHE_REVALIDATED = 4, /* it confirmed an expired entry */
    ZL_CACHE_STORED = 5,
    /* why the response was not stored */
    ZL_CACHE_METHOD = 6,
    ZL_CACHE_BYPASS = 7, /* the request's path, body or header fields */
    ZL_CACHE_NO_LIFETIME = 8,
    ZL_CACHE_SET_COOKIE = 9,
    ZL_CACHE_PRIVATE = 10,     /* private or no-store */
    ZL_CACHE_CREDENTIALS = 11, /* the request has some, and the response is not marked for all */
    ZL_CACHE_VARY = 12,
    ZL_CACHE_STATUS = 13,    /* the status concerns one request, or the response is a stream */
    ZL_CACHE_TOO_LARGE = 14, /* for an entry, or for the free memory */
    ZL_CACHE_REVISION = 15,  /* the backend is a canary or drains */
    ZL_CACHE_FAILED = 16,    /* no complete response arrived */
};
#define ZL_CACHE_RESULTS 16u /* without NONE */

typedef _Atomic uint64_t zl_counter; /* the only typedef, since a counter is an integer and not a struct */

/* struct: '<QIIQIIIIQQQQQQQQQQQQQIIQQI16s4x' = 192 bytes */
struct zl_counters_header {
    uint64_t magic;
    uint32_t version;
    uint32_t header_bytes;
    uint64_t size_bytes;
    uint32_t threads; /* number of blocks */
    uint32_t endpoint_slots;
    uint32_t backend_slots;
    uint32_t latency_buckets;
    uint64_t endpoint_keys_offset; /* u64[endpoint_slots]: the endpoint's key, 0: free; written by the supervisor */
    uint64_t backends_offset;
    uint64_t backend_stride;
    uint64_t threads_offset;
    uint64_t thread_stride;
    uint64_t endpoints_offset; /* offset from the start of a block, as upstreams_offset */
    uint64_t endpoint_stride;
    zl_counter generation;       /* number of workers started since the memfd was created; written by the supervisor */
    zl_counter applied_revision; /* revision in use by every thread; written by the worker's main thread */
    zl_counter worker_pid;       /* 0: none; written by the supervisor */
    zl_counter is_draining;      /* 1: the worker must exit, and no other one follows; written by the supervisor */
    uint64_t upstreams_offset;   /* offset from the start of a block */
    uint64_t upstream_stride;
    uint32_t latency_steps; /* buckets per power of two */
    uint32_t lanes;         /* number of simultaneous workers */
    uint64_t lanes_offset;
    zl_counter blocks_used; /* blocks [0, blocks_used) were assigned to a worker at least once; only increases; written
                             * by the supervisor */
    uint32_t lane_stride;
    /* Secret for the tokens of QUIC, so that a worker can reset the connections of one that crashed. The supervisor
     * writes it once, before it binds the first QUIC listener; zeros until then. */
    uint8_t quic_key[16];
    uint8_t reserved[4];
};

enum zl_lane_state {
    ZL_LANE_FREE = 0,
    ZL_LANE_RISING = 1,   /* the worker was started, but does not serve yet */
    ZL_LANE_SERVING = 2,  /* gets new connections */
    ZL_LANE_DRAINING = 3, /* finishes its requests */
};

/* struct: '<8Q' = 64 bytes. One worker process. The supervisor writes everything but the last two fields. */
struct zl_counters_lane {
    zl_counter state; /* enum zl_lane_state */
    zl_counter pid;
    zl_counter start_ticks; /* proc(5) stat field 22 */
    zl_counter first_block;
    zl_counter blocks;    /* number of blocks, one for each thread */
    zl_counter until_ns;  /* DRAINING: when the worker will be killed; CLOCK_MONOTONIC */
    zl_counter violation; /* the number of the system call for which the seccomp filter killed the worker, plus 1;
                           * written by the worker */
    zl_counter opens;     /* how many times the filter refused to open a file; written by the worker */
};

/* struct: '<16Q' = 128 bytes. State of one backend, shared by all threads (relaxed atomics). */
struct zl_counters_backend {
    zl_counter key;  /* the last backend with this slot, 0: none yet. Written by the supervisor, which clears the other
                      * fields (but never `open`) when the key changes, and keeps them when the backend is removed */
    zl_counter open; /* requests in progress at this backend; 0: drained */
    zl_counter failures;         /* connections refused, reset or timed out, in total */
    zl_counter failures_in_row;  /* failures since the last response */
    zl_counter ewma_us;          /* time to the response's first byte; 0: no response yet */
    zl_counter ejected_until_ns; /* CLOCK_MONOTONIC; odd: no response since the ejection */
    zl_counter requests;
    zl_counter ewma_at_ns; /* when ewma_us was last updated: an old value has less weight */
    zl_counter ejections;
    zl_counter ejections_in_row; /* ejections since the backend last returned and answered; determines the back-off */
    zl_counter since_ns;         /* when the backend got this slot, for slow start; CLOCK_MONOTONIC */
    zl_counter last_reason;      /* enum zl_reason of the backend's last failure */
    zl_counter last_failure_ns;
    zl_counter circuit_open; /* requests that could not use this backend because of its limits */
    zl_counter connections;  /* gauge: open connections, including idle ones; never cleared, like `open` */
    zl_counter pending;      /* gauge: requests that wait for a connection to this backend; never cleared */
};

/* struct: '<128Q216Q' = 2752 bytes. Counters of one thread, which alone writes them. */
struct zl_counters_thread {
    zl_counter epoch_seen; /* the last change of the snapshot that this thread has adopted */
    zl_counter accepts;
    zl_counter open_connections; /* gauge: clients */
    zl_counter upstream_connects;
    zl_counter upstream_open;   /* gauge: connections to backends, including idle ones */
    zl_counter protocol_errors; /* requests refused before they had a route */
    zl_counter over_capacity;   /* connections answered 503 because of --max-connections */
    zl_counter fd_exhausted;    /* EMFILE or ENFILE at accept or connect */
    zl_counter no_route;        /* 404 */
    zl_counter client_timeouts; /* heads that took too long, and stalled clients */
    zl_counter bad_responses;   /* responses that violated the protocol */
    zl_counter stale_pooled;    /* pooled connections that the backend had closed */
    zl_counter tunnels;         /* accepted upgrades */
    zl_counter open_tunnels;    /* gauge */
    zl_counter loop_turns;
    zl_counter pipe_bytes; /* bytes relayed inside tunnels, in both directions */
    /* version 2 */
    zl_counter refused[ZL_REASONS]; /* requests and connections that failed before they had an endpoint */
    zl_counter tls_handshakes;      /* completed handshakes with clients */
    zl_counter tls_resumptions;     /* handshakes resumed by ticket or session */
    zl_counter tls_failures;
    zl_counter tls_versions[ZL_TLS_VERSIONS]; /* handshakes, by enum zl_tls_version */
    zl_counter tls_no_certificate;            /* handshakes for names without a certificate */
    zl_counter tls_client_refused;            /* client certificates that were missing or invalid */
    zl_counter tls_passed_through;            /* connections */
    zl_counter tls_open;                      /* gauge: connections with TLS */
    zl_counter tls_bytes_in;                  /* decrypted bytes, from clients and backends */
    zl_counter tls_bytes_out;
    zl_counter upstream_tls_handshakes;
    zl_counter upstream_tls_resumptions;
    zl_counter upstream_tls_failures;
    zl_counter upstream_reuses; /* requests sent on a pooled connection */
    zl_counter h2_connections;
    zl_counter h2_open; /* gauge */
    zl_counter h2_streams;
    zl_counter h2_streams_open; /* gauge */
    zl_counter h2_resets;       /* streams reset by clients */
    zl_counter h2_refused;      /* streams answered REFUSED_STREAM */
    zl_counter h2_floods;       /* connections closed by a limit against floods */
    zl_counter h2_goaways;      /* sent */
    zl_counter upstream_h2_connections;
    zl_counter upstream_h2_streams;
    zl_counter tcp_connections; /* connections of TCP listeners and of passed-through TLS */
    zl_counter tcp_open;        /* gauge */
    zl_counter udp_sessions;
    zl_counter udp_open; /* gauge */
    zl_counter udp_datagrams_in;
    zl_counter udp_datagrams_out;
    zl_counter
        udp_dropped; /* datagrams dropped without room for a session, a backend, or space in the kernel's buffer */
    zl_counter proxy_headers;
    zl_counter
        proxy_errors; /* connections closed because the PROXY header was missing, invalid, or from an untrusted peer */
    zl_counter memory_bytes; /* gauge: buffers in use */
    zl_counter memory_shed;  /* connections and requests refused to stay below the memory limit */
    zl_counter slow_closed;  /* bodies and readers slower than their endpoint allows */
    zl_counter challenges;   /* answered challenges of ACME HTTP-01 and TLS-ALPN-01 */
    zl_counter redirects;    /* to https */
    zl_counter held_open;    /* gauge: requests that wait for a backend */
    zl_counter events;       /* events written to the ring */
    zl_counter events_lost;  /* events dropped because the ring was full */
    zl_counter spans;
    zl_counter spans_lost;
    zl_counter log_lines; /* lines passed to the thread that writes the log */
    zl_counter log_lost;  /* lines dropped because the log's queue was full */
    zl_counter splice_bytes;
    zl_counter memory_trims;       /* how many times free memory was returned because of a shortage */
    zl_counter memory_idle_closed; /* idle clients closed because of a greater shortage */
    zl_counter memory_cut;         /* stalled requests and connections closed because of an even greater shortage */
    zl_counter dns_queries;        /* answered or refused */
    zl_counter dns_kept;           /* queries answered from the cache */
    zl_counter dns_asked;          /* queries sent to resolvers */
    zl_counter dns_failed;         /* queries that got no answer from a resolver, or could not be sent */
    zl_counter connect_sum_us;     /* sum over `connect` */
    zl_counter buffered_requests;  /* uploads of which a part waited in a buffer */
    zl_counter buffered_responses; /* responses that were read ahead */
    zl_counter buffer_bytes;       /* gauge: bytes of these bodies, in memory and on disk */
    zl_counter buffer_disk_bytes;  /* gauge: space of the worker's file; in its first block, by the disk's thread */
    zl_counter buffer_unwritten;   /* writes to that file that failed, or exceeded its budget */
    zl_counter h3_connections;     /* completed handshakes of QUIC */
    zl_counter h3_open;            /* gauge, including handshakes */
    zl_counter h3_streams;
    zl_counter h3_retries;                  /* new clients that had to prove their address */
    zl_counter h3_refused;                  /* new clients that were refused or dropped because of a limit */
    zl_counter h3_floods;                   /* connections closed by a limit against floods */
    zl_counter h3_stateless_resets;         /* answers to packets of unknown connections */
    zl_counter h3_memory_bytes;             /* gauge */
    zl_counter other[10];                   /* unused; later fields take the first of these */
    zl_counter connect[ZL_LATENCY_BUCKETS]; /* µs from connect(2) to the established connection, for all backends */
};

/* struct: '<88Q216Q216Q' = 4160 bytes. Counters of one endpoint in one thread. The size is an odd number of cache
 * lines, so that the records of several endpoints do not compete for the same sets of the cache. */
struct zl_counters_endpoint {
    zl_counter open;      /* gauge: requests in progress */
    zl_counter status[6]; /* answered requests, by class of the status: [1] 1xx (101 only) … [5] 5xx; [0] the client
                           * left before the answer */
    zl_counter bytes_in;  /* bytes of request bodies, without framing */
    zl_counter bytes_out; /* response bodies */
    zl_counter retries;
    zl_counter connect_errors;
    zl_counter timeouts;       /* timeouts of connecting, of requests, and of idle bodies */
    zl_counter own_errors;     /* 5xx and 413 responses made by the proxy, not by a backend; also counted in `status` */
    zl_counter cut_responses;  /* responses that were cut off after their head was sent */
    zl_counter latency_sum_us; /* time from the complete request head to the complete response */
    zl_counter latency_count;
    /* version 2 */
    zl_counter key; /* the endpoint whose counts these are: zl_counters_endpoint_of clears those of another one */
    zl_counter failures[ZL_REASONS];    /* failed requests, by enum zl_reason; [0] is not used */
    zl_counter protocols[ZL_PROTOCOLS]; /* completed requests, by enum zl_protocol */
    zl_counter tls[ZL_TLS_VERSIONS];    /* completed requests, by enum zl_tls_version of the client's connection */
    zl_counter first_byte_sum_us; /* time from the complete request head to the first byte of the backend's response */
    zl_counter first_byte_count;
    zl_counter retries_denied; /* retries refused by the retry budget */
    zl_counter ejections;      /* ejections of the endpoint's backends */
    zl_counter tunnels;
    zl_counter open_tunnels; /* gauge */
    zl_counter held;         /* requests that waited for a backend */
    zl_counter held_open;    /* gauge */
    zl_counter logged;       /* lines written to the access log */
    zl_counter spans;
    zl_counter cache_bytes;             /* gauge: the endpoint's entries; only a worker's first thread writes it */
    zl_counter cache[ZL_CACHE_RESULTS]; /* completed requests, by enum zl_cache_result minus 1 */
    zl_counter latency[ZL_LATENCY_BUCKETS];
    zl_counter first_byte[ZL_LATENCY_BUCKETS];
};

/* struct: '<64Q216Q' = 2240 bytes, an odd number of cache lines. Counters of one backend in one thread. */
struct zl_counters_upstream {
    zl_counter key;       /* the backend whose counts these are: zl_counters_upstream_of clears those of another one */
    zl_counter open;      /* gauge: this thread's part of the backend's `open` */
    zl_counter requests;  /* requests sent to this backend, including retries */
    zl_counter status[6]; /* responses by class of the status; [0] no response */
    zl_counter bytes_in;  /* of request bodies */
    zl_counter bytes_out; /* of response bodies */
    zl_counter connects;  /* established connections */
    zl_counter connections; /* gauge: open connections, including idle ones */
    zl_counter reuses;      /* requests sent on a pooled connection */
    zl_counter retries;     /* failed requests that were sent again, to this backend or another one */
    zl_counter ejections;
    zl_counter connect_sum_us; /* sum over `connects` */
    zl_counter first_byte_sum_us;
    zl_counter first_byte_count;
    zl_counter tls_handshakes;
    zl_counter tls_resumptions;
    zl_counter h2_streams;
    zl_counter circuit_open;
    zl_counter pending;   /* gauge: this thread's part of the backend's `pending` */
    zl_counter monitored; /* those of `requests` that came from monitors (zl_snapshot_endpoint) */
    zl_counter pages;     /* those of `requests` for pages, while its set has two versions */
    zl_counter refused;   /* this backend's part of the requests that were refused in a rush */
    /* Of a set's first member: the terms of its endpoint's rush, and when they last applied. */
    zl_counter rush_limit;
    zl_counter rush_target_ms;
    zl_counter rush_at_ns;
    zl_counter rush_patient_ms; /* 0: written by a worker before 0.4.0 */
    zl_counter rush_refusing_ns;
    zl_counter failures[ZL_BACKEND_REASONS];   /* failed attempts, by enum zl_reason */
    zl_counter event_streams;                  /* gauge: those of `open` that are event streams */
    zl_counter event_stream_at_ns;             /* when the last one began */
    zl_counter first_byte[ZL_LATENCY_BUCKETS]; /* time from sending the request to the response's first byte */
};

static_assert(sizeof(zl_counter) == 8, "another process reads it");
static_assert(sizeof(struct zl_counters_header) == 192, "another process reads it");
static_assert(sizeof(struct zl_counters_lane) == 64, "one cache line");
static_assert(sizeof(struct zl_counters_backend) == 128, "two cache lines");
static_assert(sizeof(struct zl_counters_thread) == 2752, "whole cache lines");
static_assert(sizeof(struct zl_counters_endpoint) == 4160, "65 cache lines");
static_assert(sizeof(struct zl_counters_upstream) == 2240, "35 cache lines");
static_assert(offsetof(struct zl_counters_thread, connect) == 1024, "another process reads it");
static_assert(offsetof(struct zl_counters_endpoint, latency) == 704, "another process reads it");
static_assert(offsetof(struct zl_counters_upstream, first_byte) == 512, "another process reads it");

static inline struct zl_counters_backend *zl_counters_backend_at(void *base, uint32_t slot) {
    struct zl_counters_header *h = base;
    return (struct zl_counters_backend *)((char *)base + h->backends_offset + slot * h->backend_stride);
}

static inline struct zl_counters_lane *zl_counters_lane_at(void *base, uint32_t lane) {
    struct zl_counters_header *h = base;
    return (struct zl_counters_lane *)((char *)base + h->lanes_offset + (uint64_t)lane * h->lane_stride);
}

/* In this function and the following ones, `thread` is the number of a block. */
static inline struct zl_counters_thread *zl_counters_thread_at(void *base, uint32_t thread) {
    struct zl_counters_header *h = base;
    return (struct zl_counters_thread *)((char *)base + h->threads_offset + thread * h->thread_stride);
}

static inline struct zl_counters_endpoint *zl_counters_endpoint_at(void *base, uint32_t thread, uint32_t slot) {
    struct zl_counters_header *h = base;
    return (struct zl_counters_endpoint *)((char *)zl_counters_thread_at(base, thread) + h->endpoints_offset +
                                           slot * h->endpoint_stride);
}

static inline struct zl_counters_upstream *zl_counters_upstream_at(void *base, uint32_t thread, uint32_t slot) {
    struct zl_counters_header *h = base;
    return (struct zl_counters_upstream *)((char *)zl_counters_thread_at(base, thread) + h->upstreams_offset +
                                           slot * h->upstream_stride);
}

/* Return the bucket of a latency; see ZL_LATENCY_BUCKETS. */
static inline uint32_t zl_latency_bucket(uint64_t us) {
    if (us < ZL_LATENCY_STEPS)
        return (uint32_t)us;
    uint32_t high = 63u - (uint32_t)__builtin_clzll(us);
    uint32_t bucket = ZL_LATENCY_STEPS * (high - 2) + (uint32_t)((us >> (high - 3)) & (ZL_LATENCY_STEPS - 1));
    return bucket < ZL_LATENCY_BUCKETS ? bucket : ZL_LATENCY_BUCKETS - 1;
}

/* Add to a counter that only this thread writes. Fields of zl_counters_backend have several writers, and need atomic
 * additions. */
static inline void zl_count(zl_counter *c, uint64_t n) {
    atomic_store_explicit(c, atomic_load_explicit(c, memory_order_relaxed) + n, memory_order_relaxed);
}

/* Add a duration to a histogram, its sum and its count. */
static inline void zl_count_time(zl_counter *histogram, zl_counter *sum_us, zl_counter *count, uint64_t us) {
    zl_count(sum_us, us);
    zl_count(count, 1);
    zl_count(&histogram[zl_latency_bucket(us)], 1);
}

/* Return the record for this key; clears it first if it belonged to another key. To be called by the thread that owns
 * the block. */
struct zl_counters_endpoint *zl_counters_endpoint_of(void *base, uint32_t thread, uint32_t slot, uint64_t key);
struct zl_counters_upstream *zl_counters_upstream_of(void *base, uint32_t thread, uint32_t slot, uint64_t key);

#endif
