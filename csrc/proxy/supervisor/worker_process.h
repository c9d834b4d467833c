/* SPDX-License-Identifier: Apache-2.0 */
/* A worker process and its connection to the supervisor. */
#ifndef ZL_PROXY_WORKER_PROCESS_H
#define ZL_PROXY_WORKER_PROCESS_H

#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

#include "proxy/supervisor/options.h"
#include "zl/counters.h"

struct zl_supervisor;
struct zl_link_message;

/* The lane in the counters memory has the same information for the next supervisor. */
struct zl_worker_process {
    pid_t pid;     /* 0: unused entry */
    int pidfd;     /* becomes readable when the process exits; -1: none */
    int link_fd;   /* -1: closed, or a draining worker that was adopted */
    uint8_t state; /* enum zl_lane_state */
    bool is_ready; /* the worker has sent READY */
    bool is_confined;
    /* libssl carries the worker's TLS records, because the self-test of our own record layer failed */
    bool is_tls_refused;
    bool takes_switches;   /* ZL_LINK_SWITCHES */
    bool reads_unready;    /* ZL_LINK_READS_UNREADY */
    bool reads_congestion; /* ZL_LINK_READS_CONGESTION */
    bool serves_http3;     /* ZL_LINK_HTTP3 */
    bool is_applying;      /* draining: the worker has not replied to the last snapshot yet */
    /* this build cannot read the worker's snapshot, so the worker is replaced when the next snapshot arrives */
    bool has_unreadable_snapshot;
    uint64_t start_ticks;
    uint64_t started_ns;
    uint64_t applied_sequence; /* sequence number of the last snapshot that the worker has applied; 0: none */
    /* the worker is killed at this time. RISING: end of its start time; DRAINING: end of its grace; 0: none */
    uint64_t deadline_ns;
    struct zl_worker_limits limits;
};

/* How a worker exited. */
struct zl_worker_exit {
    int status;        /* exit status, or negative signal number */
    bool is_crash;     /* killed by a signal that the worker itself has caused */
    bool was_applying; /* the worker had not applied the current snapshot */
    uint64_t lived_ns;
};

/* Start a worker from `exec_fd` (-1: the supervisor's own executable) and send it everything that it needs. Return NULL
 * with errno on failure; EBUSY: no lane or too few blocks are free. */
struct zl_worker_process *zl_worker_process_spawn(struct zl_supervisor *supervisor, int exec_fd,
                                                  const struct zl_worker_limits *limits, enum zl_lane_state state);
/* Call when the pidfd is readable: release the worker's lane and resources. Return how it exited. */
struct zl_worker_exit zl_worker_process_reap(struct zl_supervisor *supervisor, struct zl_worker_process *worker);
/* Call when the link is readable. Return true if the caller has to handle *message. */
bool zl_worker_process_read_link(struct zl_supervisor *supervisor, struct zl_worker_process *worker,
                                 struct zl_link_message *message);
/* Send SIGKILL. */
void zl_worker_process_kill(struct zl_supervisor *supervisor, struct zl_worker_process *worker);
/* Set the state, and write it to the worker's lane. */
void zl_worker_process_set_state(struct zl_supervisor *supervisor, struct zl_worker_process *worker,
                                 enum zl_lane_state state);
/* The functions below send messages to a worker. A worker that does not receive them is killed. */
/* Tell the worker to serve. */
void zl_worker_process_start_serving(struct zl_supervisor *supervisor, struct zl_worker_process *worker);
void zl_worker_process_send_snapshot(struct zl_supervisor *supervisor, struct zl_worker_process *worker);
/* Send the current snapshot to a draining worker, so that requests that wait there can reach new backends. */
void zl_worker_process_sync_draining(struct zl_supervisor *supervisor, struct zl_worker_process *worker);
/* Let the worker finish its open requests within grace_ms. has_successor: another worker takes over. */
void zl_worker_process_drain(struct zl_supervisor *supervisor, struct zl_worker_process *worker, uint64_t grace_ms,
                             bool has_successor);
/* Send the access log's current file to all workers. */
void zl_workers_share_access_log(struct zl_supervisor *supervisor);

/* Return whether any worker process exists. */
bool zl_workers_any_alive(const struct zl_supervisor *supervisor);
/* Return the number of workers in this state. */
uint32_t zl_workers_count(const struct zl_supervisor *supervisor, enum zl_lane_state state);
uint8_t zl_worker_process_lane(const struct zl_supervisor *supervisor, const struct zl_worker_process *worker);
/* Return the start time of a process in clock ticks (proc(5), stat field 22), which together with the pid identifies it
 * uniquely; 0: no such process. */
uint64_t zl_process_start_ticks(pid_t pid);

#endif
