/* SPDX-License-Identifier: Apache-2.0 */
/* A new supervisor adopts the worker of a dead one, or its own after an upgrade. It receives what the worker keeps for
 * it: listening sockets, snapshot and counters memory. The lanes in that memory identify the workers that still drain.
 * If this build cannot read the worker's snapshot, the worker keeps serving and is replaced when the next snapshot
 * arrives. */
#include "proxy/supervisor/adopt.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/clock.h"
#include "proxy/formats/counters.h"
#include "proxy/formats/link.h"
#include "proxy/supervisor/access_log_file.h"
#include "proxy/supervisor/log.h"
#include "proxy/supervisor/state.h"
#include "zl/control.h"

#define LINK_TIMEOUT_S     5
#define BLOCKS_MIN         32u
#define ABANDONED_GRACE_MS 600000u /* for a worker whose supervisor died before telling it to serve */
#define REPLACED_GRACE_MS  3600000u

/* The worker that answered at worker.sock. */
struct orphan {
    struct zl_worker_process *worker;
    bool was_draining; /* the worker had already been told to drain */
};

static uint64_t load_counter(zl_counter *c) { return atomic_load_explicit(c, memory_order_relaxed); }

int zl_supervisor_create_counters(struct zl_supervisor *supervisor) {
    /* Enough blocks for a worker, its successor and some draining workers. A later worker with many more threads may
     * find too few free blocks; then it is refused until the data plane is restarted. */
    uint32_t cpus = (uint32_t)sysconf(_SC_NPROCESSORS_ONLN);
    uint32_t blocks = 4 * (cpus > supervisor->options.limits.threads ? cpus : supervisor->options.limits.threads);
    blocks = blocks < BLOCKS_MIN ? BLOCKS_MIN : blocks > ZL_COUNTERS_MAX_BLOCKS ? ZL_COUNTERS_MAX_BLOCKS : blocks;
    supervisor->counters_fd = zl_counters_create(blocks);
    supervisor->counters =
        supervisor->counters_fd == -1 ? NULL : zl_counters_map(supervisor->counters_fd, &supervisor->counters_bytes);
    return supervisor->counters == NULL ? -1 : 0;
}

void zl_supervisor_create_telemetry(struct zl_supervisor *supervisor) {
    const struct zl_counters_header *counters = supervisor->counters;
    if (!zl_telemetry_is_mapped(&supervisor->telemetry) &&
        zl_telemetry_create(&supervisor->telemetry, counters->threads) == -1)
        /* the worker serves without events and flight recorder */
        zl_supervisor_log(supervisor, "telemetry-failed errno=%d", errno);
}

/* Return the worker's lane, or ZL_COUNTERS_NO_LANE if the counters memory does not confirm what the worker reports. */
static uint32_t lane_of(struct zl_supervisor *supervisor, const struct zl_link_message *m) {
    if (m->sequence >= ZL_COUNTERS_LANES)
        return ZL_COUNTERS_NO_LANE;
    struct zl_counters_lane *lane = zl_counters_lane_at(supervisor->counters, (uint32_t)m->sequence);
    if (load_counter(&lane->state) == ZL_LANE_FREE || load_counter(&lane->pid) != m->pid)
        return ZL_COUNTERS_NO_LANE;
    return (uint32_t)m->sequence;
}

static int adopt_state(struct zl_supervisor *supervisor, struct orphan *orphan, const struct zl_link_message *m,
                       int fds[], size_t fd_count) {
    if (fd_count != 3 || m->threads == 0 || m->threads > ZL_COUNTERS_MAX_THREADS)
        return -1;
    uint32_t version = zl_counters_version(fds[1]);
    if (version > ZL_COUNTERS_VERSION)
        zl_supervisor_log(supervisor,
                          "adopt-refused counters=%u text=\"the worker belongs to a newer zlayer-dataplane\"", version);
    supervisor->counters_fd = fds[1];
    supervisor->counters = zl_counters_map(supervisor->counters_fd, &supervisor->counters_bytes);
    fds[1] = -1;
    if (supervisor->counters == NULL)
        return -1;
    uint32_t index = lane_of(supervisor, m);
    if (index == ZL_COUNTERS_NO_LANE)
        return -1;
    struct zl_worker_process *worker = &supervisor->workers[index];
    *orphan = (struct orphan){.worker = worker, .was_draining = m->arg == 1};
    *worker = (struct zl_worker_process){.pid = (pid_t)m->pid, .pidfd = fds[0], .link_fd = -1};
    uint32_t tls_records =
        (m->error & ZL_LINK_TLS_LIBSSL) != 0 ? ZL_CONTROL_TLS_RECORDS_LIBSSL : ZL_CONTROL_TLS_RECORDS_OWN;
    worker->limits = (struct zl_worker_limits){m->threads, m->max_connections, m->max_memory_mib, tls_records};
    worker->is_confined = (m->error & ZL_LINK_CONFINED) != 0;
    worker->is_tls_refused = (m->error & ZL_LINK_TLS_REFUSED) != 0;
    worker->takes_switches = (m->error & ZL_LINK_SWITCHES) != 0;
    worker->reads_unready = (m->error & ZL_LINK_READS_UNREADY) != 0;
    worker->reads_congestion = (m->error & ZL_LINK_READS_CONGESTION) != 0;
    worker->serves_http3 = (m->error & ZL_LINK_HTTP3) != 0;
    worker->start_ticks = zl_process_start_ticks(worker->pid);
    worker->started_ns = zl_clock_now_ns();
    worker->is_ready = true;
    zl_worker_process_set_state(supervisor, worker, ZL_LANE_SERVING);
    supervisor->worker_socket_fd = fds[2];
    fds[0] = fds[2] = -1;
    /* The worker's limits replace the options of this supervisor, because the sockets were made for its threads. */
    supervisor->options.limits = worker->limits;
    supervisor->applied_revision = m->revision;
    zl_sockets_init(&supervisor->sockets, m->threads);
    return 0;
}

static int adopt_snapshot(struct zl_supervisor *supervisor, struct orphan *orphan, int fds[], size_t fd_count) {
    int error;
    const void *block;
    size_t bytes;
    if (fd_count != 1)
        return -1;
    enum zl_snapshot_fault fault = zl_snapshot_map(fds[0], &block, &bytes, &error);
    if (error != 0)
        return -1;
    if (fault != ZL_SNAPSHOT_GOOD) {
        zl_supervisor_log(supervisor,
                          "snapshot-unread fault=%d text=\"the worker keeps using it until the next snapshot arrives\"",
                          (int)fault);
        /* keep serving until this supervisor receives a snapshot */
        orphan->worker->has_unreadable_snapshot = true;
        return 0;
    }
    supervisor->snapshot = (struct zl_stored_snapshot){.fd = fds[0], .block = block, .bytes = bytes, .is_proven = true};
    orphan->worker->applied_sequence = supervisor->sequence;
    fds[0] = -1;
    return 0;
}

static int adopt_telemetry(struct zl_supervisor *supervisor, int fds[], size_t fd_count) {
    if (fd_count != ZL_TELEMETRY_FDS || zl_telemetry_is_mapped(&supervisor->telemetry))
        return -1;
    int result = zl_telemetry_take(&supervisor->telemetry, fds);
    for (size_t i = 0; i < fd_count; i++)
        fds[i] = -1;
    if (result == -1) /* another version: the worker keeps writing events, but nothing reads them */
        zl_supervisor_log(supervisor, "telemetry-refused errno=%d", errno);
    return 0;
}

static int adopt_message(struct zl_supervisor *supervisor, struct orphan *orphan, const struct zl_link_message *m,
                         int fds[], size_t fd_count) {
    if (m->type == ZL_LINK_STATE && supervisor->counters == NULL)
        return adopt_state(supervisor, orphan, m, fds, fd_count);
    if (supervisor->counters == NULL)
        return -1;
    if (m->type == ZL_LINK_SNAPSHOT && supervisor->snapshot.fd == -1)
        return adopt_snapshot(supervisor, orphan, fds, fd_count);
    if (m->type == ZL_LINK_TELEMETRY)
        return adopt_telemetry(supervisor, fds, fd_count);
    if (m->type != ZL_LINK_LISTENERS)
        return m->type == ZL_LINK_END ? 0 : -1;
    for (uint32_t i = 0; i < m->count; i++) {
        struct zl_address address = zl_link_address(&m->listeners[i]);
        int fd = fds[i];
        fds[i] = -1;
        if (zl_sockets_adopt(&supervisor->sockets, &address, m->listeners[i].flags, m->listeners[i].index, fd) != 0)
            return -1;
    }
    return 0;
}

/* Adopt the workers beside the one that answered. A successor that was starting, or had just taken over, drains: its
 * supervisor died before it could tell the predecessor. */
static void adopt_others(struct zl_supervisor *supervisor, const struct zl_worker_process *orphan) {
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++) {
        struct zl_counters_lane *lane = zl_counters_lane_at(supervisor->counters, i);
        struct zl_worker_process *worker = &supervisor->workers[i];
        if (load_counter(&lane->state) == ZL_LANE_FREE || worker == orphan)
            continue;
        pid_t pid = (pid_t)load_counter(&lane->pid);
        int pidfd = pid == 0 ? -1 : (int)syscall(SYS_pidfd_open, pid, 0);
        if (pidfd != -1 && zl_process_start_ticks(pid) != load_counter(&lane->start_ticks)) {
            close(pidfd); /* another process has the same pid now */
            pidfd = -1;
        }
        if (pidfd == -1) {
            zl_counters_release_lane(supervisor->counters, i);
            continue;
        }
        *worker = (struct zl_worker_process){.pid = pid, .pidfd = pidfd, .link_fd = -1};
        worker->start_ticks = load_counter(&lane->start_ticks);
        worker->started_ns = zl_clock_now_ns();
        worker->deadline_ns = load_counter(&lane->until_ns);
        if (load_counter(&lane->state) == ZL_LANE_DRAINING)
            worker->state = ZL_LANE_DRAINING;
        else
            zl_worker_process_drain(supervisor, worker, ABANDONED_GRACE_MS, true);
        zl_supervisor_log(supervisor, "worker-draining pid=%d", (int)pid);
    }
}

void zl_adopt_replace_worker(struct zl_supervisor *supervisor) {
    struct zl_handover handover = {.exec_fd = -1, .grace_ms = REPLACED_GRACE_MS};
    zl_supervisor_log(supervisor, "worker-older pid=%d text=\"a worker of this version replaces it\"",
                      (int)zl_supervisor_serving_worker(supervisor)->pid);
    zl_workers_request_handover(supervisor, &handover); /* EBUSY: a successor is starting already */
}

/* Receive the worker's messages up to END. Return 0, or -1 with errno. */
static int receive_state(struct zl_supervisor *supervisor, struct orphan *orphan, int sock,
                         struct zl_link_message *message) {
    do {
        int fds[ZL_FDPASS_MAX];
        size_t fd_count;
        if (zl_link_recv(sock, message, fds, &fd_count) != 1)
            return -1;
        int result = adopt_message(supervisor, orphan, message, fds, fd_count);
        for (size_t i = 0; i < fd_count; i++)
            if (fds[i] != -1)
                close(fds[i]);
        if (result == -1) {
            errno = EPROTO;
            return -1;
        }
    } while (message->type != ZL_LINK_END);
    return orphan->worker == NULL ? -1 : 0;
}

int zl_adopt_worker(struct zl_supervisor *supervisor, int sock) {
    struct zl_link_message message;
    struct orphan orphan = {0};
    zl_link_init(&message, ZL_LINK_TAKE_OVER);
    message.pid = (uint32_t)getpid();
    /* Sockets accepted from the listener are non-blocking. Here the replies are awaited, with a timeout. */
    if (fcntl(sock, F_SETFL, 0) == -1 || zl_link_set_timeouts(sock, LINK_TIMEOUT_S, LINK_TIMEOUT_S) == -1 ||
        zl_link_send(sock, &message, NULL, 0) == -1 || receive_state(supervisor, &orphan, sock, &message) == -1 ||
        zl_link_set_timeouts(sock, LINK_TIMEOUT_S, 0) == -1)
        return -1;
    zl_supervisor_create_telemetry(supervisor);          /* does nothing if the worker has passed ring and recorder */
    if (zl_access_log_file_send(supervisor, sock) == -1) /* sends the file in this supervisor's options */
        return -1;
    struct zl_worker_process *worker = orphan.worker;
    worker->link_fd = sock;
    zl_sockets_set_active(&supervisor->sockets, supervisor->options.limits.threads);
    zl_worker_process_start_serving(supervisor, worker);
    adopt_others(supervisor, worker);
    zl_supervisor_log(supervisor, "worker-adopted pid=%d revision=%llu", (int)worker->pid,
                      (unsigned long long)supervisor->applied_revision);
    if (orphan.was_draining) { /* the worker was told to drain, so another one starts immediately */
        zl_worker_process_drain(supervisor, worker, ABANDONED_GRACE_MS, true);
        return 0;
    }
    zl_workers_note_adopted(supervisor, worker);
    return 0;
}

static void close_if_open(int *fd) {
    if (*fd != -1)
        close(*fd);
    *fd = -1;
}

void zl_adopt_undo(struct zl_supervisor *supervisor) {
    if (supervisor->counters != NULL) {
        zl_sockets_fini(&supervisor->sockets);
        munmap(supervisor->counters, supervisor->counters_bytes);
    }
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++) {
        close_if_open(&supervisor->workers[i].pidfd);
        supervisor->workers[i] = (struct zl_worker_process){.pidfd = -1, .link_fd = -1};
    }
    zl_telemetry_fini(&supervisor->telemetry);
    zl_stored_snapshot_release(&supervisor->snapshot);
    supervisor->counters = NULL;
    supervisor->applied_revision = 0;
    close_if_open(&supervisor->counters_fd);
    close_if_open(&supervisor->worker_socket_fd);
}
