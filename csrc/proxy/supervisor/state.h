/* SPDX-License-Identifier: Apache-2.0 */
/* The complete state of the supervisor. The comments name the files that write each part. */
#ifndef ZL_PROXY_SUPERVISOR_STATE_H
#define ZL_PROXY_SUPERVISOR_STATE_H

#include "base/list.h"
#include "proxy/formats/sockets.h"
#include "proxy/formats/telemetry.h"
#include "proxy/supervisor/control_reply.h"
#include "proxy/supervisor/options.h"
#include "proxy/supervisor/stored_snapshot.h"
#include "proxy/supervisor/supervisor_core.h"
#include "proxy/supervisor/worker_process.h"
#include "proxy/supervisor/workers.h"

/* control connections; when another client connects, the oldest is disconnected */
#define ZL_CONTROL_CLIENTS_MAX 32

struct zl_supervisor {
    struct zl_supervisor_options options; /* workers.c, adopt.c: the limits are those of the serving worker */
    /* supervisor.c */
    int lock_fd, control_fd, signal_fd;
    int counters_reader_fd, recorder_reader_fd; /* read-only descriptors for the control process */
    uint64_t start_ticks;
    /* adopt.c: created, or received from a worker. Every worker gets these */
    int worker_socket_fd; /* listens at worker.sock */
    int counters_fd;
    void *counters;
    size_t counters_bytes;
    struct zl_telemetry telemetry;
    struct zl_sockets sockets;
    /* log.c, access_log_file.c */
    int log_fd;
    int access_log_fd; /* -1: none */
    /* control.c */
    int buffer_folder_fd; /* -1: the control process has named none yet */
    uint64_t buffer_mib;  /* as in ZL_CONTROL_BUFFER */
    /* workers.c */
    struct zl_supervisor_state state;
    struct zl_worker_process workers[ZL_COUNTERS_LANES]; /* by lane */
    struct zl_handover handover;                         /* the requested hand-over */
    int exec_fd;                                         /* executable of the workers; -1: the supervisor's own */
    /* snapshot_queue.c, quarantine.c */
    struct zl_stored_snapshot snapshot; /* the current snapshot: the last one sent, or to be sent, to a worker */
    struct zl_stored_snapshot proven;   /* the last snapshot before `snapshot` that a worker has applied */
    uint64_t sequence;                  /* sequence number of the last SNAPSHOT message */
    uint64_t applied_revision;
    struct zl_list queue; /* the first snapshot may already be sent to the worker */
    uint32_t queue_length;
    int quarantined_fd; /* the quarantined snapshot; -1: none */
    uint64_t quarantined_revision;
    uint32_t quarantined_crashes; /* workers that crashed on the quarantined snapshot; 0: a worker refused it */
    uint32_t quarantined_crc32;
    /* control.c */
    struct zl_control_client clients[ZL_CONTROL_CLIENTS_MAX];
    uint64_t next_client_id;
};

/* Return the serving worker, or NULL. */
static inline struct zl_worker_process *zl_supervisor_serving_worker(struct zl_supervisor *supervisor) {
    return supervisor->state.serving == ZL_NO_WORKER ? NULL : &supervisor->workers[supervisor->state.serving];
}

#endif
