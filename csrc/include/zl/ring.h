/* SPDX-License-Identifier: Apache-2.0
 * ring.h: events, and spans of sampled requests, which the data plane sends to the control process. The supervisor
 * creates this memfd and an eventfd. Supervisor and workers write; one control process reads.
 *
 * Layout: header · one head for each queue · the queues' slots. Many producers, one consumer, no locks:
 *
 * - Produce: claim a number by compare-and-swap on `head`, unless head - tail = slots (then only increase `lost`). Fill
 * the slot of that number, and set its sequence to number + 1. If `is_waiting` is 1, reset it to 0 and write to the
 * eventfd.
 * - Consume: the slot of number `tail` is complete when its sequence is tail + 1. Copy it, and increase `tail`. Before
 * sleeping, set is_waiting to 1 and check once more.
 *
 * A producer that is killed between the claim and the sequence leaves a slot that is never completed: the consumer
 * skips it after a second. */
#ifndef ZL_RING_H
#define ZL_RING_H

#include "zl/recorder.h"

#define ZL_RING_MAGIC       UINT64_C(0x00474e49524c5a00) /* the bytes "\0ZLRING\0" */
#define ZL_RING_VERSION     1u
#define ZL_RING_EVENT_SLOTS 4096u /* powers of two */
#define ZL_RING_SPAN_SLOTS  4096u
#define ZL_EVENT_TEXT_BYTES 256u /* long enough for a host name; longer text is shortened */
#define ZL_SPAN_TEXT_BYTES  240u

enum zl_ring_id {
    ZL_RING_EVENTS = 0,
    ZL_RING_SPANS = 1,
    ZL_RING_QUEUES = 2,
};

/* struct: '<QIIQII32x' = 64 bytes */
struct zl_ring_header {
    uint64_t magic;
    uint32_t version;
    uint32_t header_bytes;
    uint64_t size_bytes;
    uint32_t queues;       /* indexed by enum zl_ring_id */
    uint32_t queue_stride; /* the queue heads follow the header */
    uint8_t reserved[32];
};

/* struct: '<QII48xQQ48xQQ48x' = 192 bytes */
struct zl_ring_queue {
    uint64_t offset; /* offset of the slots from the start of the memory */
    uint32_t slots;
    uint32_t slot_bytes;
    uint8_t reserved0[48];
    zl_counter head; /* written by producers */
    zl_counter lost; /* written by producers: records dropped because the queue was full */
    uint8_t reserved1[48];
    zl_counter tail; /* position of the consumer, which alone writes it */
    /* The consumer sets this to 1 before it sleeps, and producers set it to 0 when they write the eventfd. */
    zl_counter is_waiting;
    uint8_t reserved2[48];
};

enum zl_event_code {
    ZL_EVENT_WORKER_STARTED = 1, /* a: pid, b: generation; from the supervisor */
    ZL_EVENT_WORKER_ENDED = 2,   /* a: pid, b: si_code << 32 | si_status (waitid(2)); from the supervisor */
    ZL_EVENT_WAKE = 3, /* endpoint: a request waits for a backend. With a backend: the request waits for this one, which
                        * is asleep. a: number of waiting requests */
    ZL_EVENT_BACKEND_EJECTED = 4,     /* backend; reason; a: duration in ms, b: ejections in a row */
    ZL_EVENT_BACKEND_RETURNED = 5,    /* backend: answered for the first time since its ejection */
    ZL_EVENT_CERTIFICATE_MISSING = 6, /* text: the name that a client requested */
    ZL_EVENT_MEMORY_SHED = 7,         /* a: bytes in use, b: the limit; at most once a second per thread */
    ZL_EVENT_DESCRIPTORS = 8,         /* the process has no descriptors left; at most once a second per thread */
    ZL_EVENT_HOLD_FULL = 9,           /* endpoint: the maximum number of requests is waiting */
    ZL_EVENT_FLOOD = 10,              /* text: the client's address; reason */
    ZL_EVENT_CONNECTION_LIMIT = 11,   /* --max-connections was reached; at most once a second per thread */
    ZL_EVENT_LOG_FAILED = 12,         /* a: errno of writing the access log */
    ZL_EVENT_SYSCALL_REFUSED = 13,    /* a: number of the system call that the worker's seccomp filter refused */
    ZL_EVENT_SNAPSHOT_ASIDE =
        14, /* a: revision, b: number of workers that crashed with it, 0: it was refused; from the supervisor */
    ZL_EVENT_TLS_SELF_TEST =
        15, /* a worker's own TLS records failed their self-test, so it uses libssl's; from the supervisor */
    ZL_EVENT_CACHE_PURGE =
        16,             /* endpoint; text: a tag that its app has named in Cache-Group-Invalidation; empty: all */
    ZL_EVENT_RUSH = 17, /* endpoint: its app has fallen behind, and requests are queued from now on */
};

/* struct: '<QQQQQQHHHH8x256s' = 320 bytes. Keys that do not apply are 0. */
struct zl_event {
    zl_counter sequence;
    uint64_t time_ns; /* CLOCK_MONOTONIC */
    uint64_t endpoint_key;
    uint64_t backend_key;
    uint64_t a;
    uint64_t b;
    uint16_t code;   /* enum zl_event_code */
    uint16_t reason; /* enum zl_reason */
    uint16_t text_bytes;
    uint16_t block; /* block of the thread that reports the event (counters.h); 65535: the supervisor */
    uint8_t reserved[8];
    char text[ZL_EVENT_TEXT_BYTES];
};

/* 512 bytes. One request of a sampled trace, with a longer part of its target. */
struct zl_span {
    zl_counter sequence;
    struct zl_record record;
    uint16_t target_bytes;
    uint8_t reserved[6];
    char target[ZL_SPAN_TEXT_BYTES];
};

static_assert(sizeof(struct zl_ring_header) == 64, "another process reads it");
static_assert(sizeof(struct zl_ring_queue) == 192, "another process reads it");
static_assert(offsetof(struct zl_ring_queue, head) == 64, "another process writes it");
static_assert(offsetof(struct zl_ring_queue, tail) == 128, "another process writes it");
static_assert(sizeof(struct zl_event) == 320, "another process reads it");
static_assert(sizeof(struct zl_span) == 512, "another process reads it");

#endif
