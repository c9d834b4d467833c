/* SPDX-License-Identifier: Apache-2.0
 * control.h: the protocol between the control process and the data plane's supervisor, over RUN/control.sock, a
 * SOCK_SEQPACKET unix socket (mode 0600).
 *
 * Each packet is one message. Each request gets exactly one reply with its request_id. Replies may arrive in another
 * order than the requests, since a snapshot is answered only when every thread uses it. Any number of connections may
 * be open. Each may be closed at any time; its requests are carried out nevertheless.
 *
 * A request of another version than the supervisor's is answered with ZL_CONTROL_ENEWER and the supervisor's version in
 * the reply's head. The connection stays open, so that a newer control process can repeat the request in that version.
 */
#ifndef ZL_CONTROL_H
#define ZL_CONTROL_H

#include <assert.h>
#include <stddef.h>
#include <stdint.h>

#define ZL_CONTROL_MAGIC         UINT32_C(0x54434c5a) /* the bytes "ZLCT" */
#define ZL_CONTROL_VERSION       2u
#define ZL_CONTROL_MAX_FAILED    32u
#define ZL_CONTROL_SOCKET        "control.sock" /* in the --run directory, like the next two files */
#define ZL_CONTROL_WORKER_SOCKET "worker.sock"
#define ZL_CONTROL_LOCK          "keeper.lock"

/* The lock is held with flock(2). The file contains "PID START_TICKS\n"; for start ticks see proc(5), stat field 22. */

enum zl_control_type {
    /* Describe the supervisor. Reply: all of struct zl_control_reply, with the counters memfd (counters.h, read-only)
     * attached. */
    ZL_CONTROL_HELLO = 1,
    /* Route by the attached memfd, which must have F_SEAL_SEAL | F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_WRITE. Reply:
     * when every thread uses it. `failed` lists the listeners that could not be bound; everything else is in use, and
     * sending the snapshot again retries them. ZL_CONTROL_EWORKER: no worker accepted it within 10 s; it is stored for
     * the next one. */
    ZL_CONTROL_SNAPSHOT = 2,
    /* Return the last snapshot; with arg 1, the quarantined one. Reply: as for HELLO, with the snapshot's memfd
     * attached, or ZL_CONTROL_ENONE. */
    ZL_CONTROL_FETCH_SNAPSHOT = 3,
    /* Shut down: close the listeners, finish open requests within arg milliseconds, and exit. Reply: at once. */
    ZL_CONTROL_SHUTDOWN = 4,
    /* Start a new worker with the limits of this request, from the executable whose descriptor is attached (none: the
     * supervisor's own). When it serves, the old worker finishes its requests within arg milliseconds. Reply: when the
     * new worker serves and the old one accepts no more connections. ZL_CONTROL_EUPGRADE: the new worker failed, and
     * the old one continues as before. */
    ZL_CONTROL_UPGRADE = 5,
    /* Replace the supervisor's executable by the one whose descriptor is attached (none: start its own again). Reply:
     * just before that. Then all control connections are closed, and HELLO reports whether supervisor_generation has
     * increased. */
    ZL_CONTROL_UPGRADE_KEEPER = 6,
    /* Return the memory for events and recorded requests. Reply: as for HELLO, with three descriptors attached: the
     * ring's memfd and its eventfd (ring.h), and the flight recorder's memfd (recorder.h, read-only); or
     * ZL_CONTROL_ENONE. */
    ZL_CONTROL_OBSERVE = 7,
    /* Open the access log's file again, after it was renamed. Reply: at once; ZL_CONTROL_ENONE: no access log is
     * written. */
    ZL_CONTROL_REOPEN_LOG = 8,
    /* Check whether SNAPSHOT would accept this snapshot, and change nothing. Reply: at once, with the error that
     * SNAPSHOT would return, or ZL_CONTROL_OK. */
    ZL_CONTROL_CHECK = 9,
    /* Let workers buffer bodies in unlinked files of the folder whose descriptor is attached. arg, in MiB: the lower 32
     * bits limit all files together, and the upper ones say how much of the disk stays free. A worker keeps its first
     * file and limits. Reply: at once. */
    ZL_CONTROL_BUFFER = 10,
};

enum zl_control_code {
    ZL_CONTROL_OK = 0,
    ZL_CONTROL_ESIZE = 1, /* the message has a wrong size, or was truncated */
    ZL_CONTROL_EMAGIC = 2,
    ZL_CONTROL_ENEWER = 3,     /* the versions differ: upgrade zlayer-dataplane first */
    ZL_CONTROL_ETYPE = 4,      /* unknown type of request */
    ZL_CONTROL_EFD = 5,        /* SNAPSHOT without exactly one descriptor, or mapping it failed; detail: errno */
    ZL_CONTROL_ESEAL = 6,      /* the memfd lacks a seal; detail: the seals that it has */
    ZL_CONTROL_ESNAPSHOT = 7,  /* detail: enum zl_snapshot_fault. The previous snapshot stays in use */
    ZL_CONTROL_ESLOT = 8,      /* a slot is beyond the tables of the counters memfd */
    ZL_CONTROL_EWORKER = 9,    /* the snapshot is stored, but not yet in use: the worker is being restarted, or hangs */
    ZL_CONTROL_ENONE = 10,     /* there is no snapshot yet */
    ZL_CONTROL_EDRAINING = 11, /* SHUTDOWN was requested: nothing new is accepted */
    ZL_CONTROL_ESYSTEM = 12,   /* detail: errno */
    ZL_CONTROL_EBUSY = 13,     /* an upgrade is running, or too many old workers have not exited yet; try again later */
    ZL_CONTROL_EUPGRADE =
        14, /* the new worker did not start; detail: its exit status, its negative signal number, or 0: timeout */
    ZL_CONTROL_EFORMAT = 15, /* the executable does not support this one's data formats; the log names the format */
    ZL_CONTROL_EASIDE =
        16, /* the snapshot is quarantined: workers crashed with it or refused it. The previous one stays in use */
};

/* struct: '<IHHQ' = 16 bytes */
struct zl_control_head {
    uint32_t magic;
    uint16_t version; /* the sender's */
    uint16_t type;    /* enum zl_control_type; the reply repeats it */
    uint64_t request_id;
};

/* Which code encrypts and decrypts the records of TLS 1.3 after the handshake. */
enum zl_control_tls_records {
    ZL_CONTROL_TLS_RECORDS_OWN = 1, /* the worker's own */
    ZL_CONTROL_TLS_RECORDS_LIBSSL = 2,
};

/* struct: '<IHHQQIIII24x' = 64 bytes */
struct zl_control_request {
    struct zl_control_head head;
    uint64_t arg; /* SHUTDOWN, UPGRADE: grace in milliseconds; FETCH_SNAPSHOT: which; BUFFER: limits; else 0 */
    /* UPGRADE: limits of the new worker; 0: unchanged */
    uint32_t threads;
    uint32_t max_connections;
    uint32_t max_memory_mib;
    uint32_t tls_records; /* enum zl_control_tls_records */
    uint8_t reserved[24];
};

/* struct: '<Ii' */
struct zl_control_failed {
    uint32_t listener; /* index of the listener in the request's snapshot */
    int32_t error;     /* errno of socket, bind or listen */
};

enum zl_control_state {
    ZL_CONTROL_SERVING = 1,
    ZL_CONTROL_NO_WORKER = 2, /* the worker is being restarted; connections wait in the listeners' queues */
    ZL_CONTROL_DRAINING = 3,
};

/* struct: '<IHHQiiQQQIIIIQQIIII32s' + 32 * 'Ii' + 'IIQIIII32x' = 448 bytes */
struct zl_control_reply {
    struct zl_control_head head;
    int32_t code; /* enum zl_control_code */
    int32_t detail;
    uint64_t revision;       /* revision in use by every thread; 0: none. In a reply to SNAPSHOT: its revision */
    uint64_t generation;     /* number of workers started since the counters memfd was created */
    uint64_t snapshot_bytes; /* size of the last accepted snapshot; 0: none */
    uint32_t snapshot_crc32; /* checksum in the snapshot's header, so that the control process can recognise it */
    uint32_t threads;
    uint32_t supervisor_pid;
    uint32_t worker_pid;             /* 0: none */
    uint64_t supervisor_start_ticks; /* proc(5) stat field 22; together with the pid, identifies the process */
    uint64_t worker_start_ticks;
    uint32_t state;        /* enum zl_control_state */
    uint32_t listeners;    /* number of bound listeners */
    uint32_t failed_count; /* may be above ZL_CONTROL_MAX_FAILED; then only the first ones are listed */
    uint32_t max_connections;
    char software[32]; /* "zlayer-dataplane 0.1.0", 0-padded */
    struct zl_control_failed failed[ZL_CONTROL_MAX_FAILED];
    uint32_t supervisor_generation; /* how many times the supervisor has replaced its executable */
    uint32_t draining;              /* number of old workers that are finishing their requests */
    uint64_t set_aside_revision;    /* revision of the last quarantined snapshot; 0: none */
    uint32_t set_aside_crc32;
    uint32_t worker_flags;   /* enum zl_control_worker_flags */
    uint32_t max_memory_mib; /* limit of the worker; 0: none */
    uint32_t tls_records; /* enum zl_control_tls_records, as configured; 0: the supervisor is older than this field */
    uint8_t reserved[32];
};

enum zl_control_worker_flags {
    ZL_CONTROL_WORKER_READY = 1,    /* the worker's threads are running */
    ZL_CONTROL_WORKER_CONFINED = 2, /* the worker's system calls are filtered by seccomp */
    /* The worker was told to use its own TLS records, but their self-test failed: it uses libssl's. */
    ZL_CONTROL_WORKER_TLS_REFUSED = 4,
    ZL_CONTROL_WORKER_SWITCHES = 8,          /* the supervisor and a ready worker read ZL_SWITCHES_VERSION */
    ZL_CONTROL_WORKER_READS_UNREADY = 16,    /* the same for ZL_UNREADY_VERSION */
    ZL_CONTROL_WORKER_READS_CONGESTION = 32, /* the same for ZL_CONGESTION_VERSION */
    ZL_CONTROL_WORKER_HTTP3 = 64, /* the supervisor reads ZL_HTTP3_VERSION, and a ready worker serves HTTP/3 */
};

static_assert(sizeof(struct zl_control_head) == 16, "another process writes it");
static_assert(sizeof(struct zl_control_request) == 64, "another process writes it");
static_assert(sizeof(struct zl_control_failed) == 8, "another process reads it");
static_assert(sizeof(struct zl_control_reply) == 448, "another process reads it");
static_assert(offsetof(struct zl_control_reply, failed) == 128, "another process reads it");

#endif
