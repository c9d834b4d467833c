/* SPDX-License-Identifier: Apache-2.0 */
/* The control socket. Each request is checked, and answered either immediately or when the requested action is done. A
 * client that does not read its replies is disconnected, so the supervisor never waits for one. */
#include "proxy/supervisor/control.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "loop/fdpass.h"
#include "proxy/supervisor/access_log_file.h"
#include "proxy/supervisor/buffer_files.h"
#include "proxy/supervisor/log.h"
#include "proxy/supervisor/quarantine.h"
#include "proxy/supervisor/snapshot_queue.h"
#include "proxy/supervisor/state.h"
#include "proxy/supervisor/upgrade.h"

#define REQUIRED_SEALS (F_SEAL_SEAL | F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_WRITE)
#define QUEUE_MAX      64 /* snapshots waiting to be applied */
#define GRACE_MAX_MS   86400000u

/* Out of descriptors: disconnect the oldest client, so that the waiting one is served. Otherwise poll(2) would return
 * immediately, again and again. */
static bool close_oldest_client(struct zl_supervisor *supervisor) {
    struct zl_control_client *oldest = NULL;
    for (int i = 0; i < ZL_CONTROL_CLIENTS_MAX; i++)
        if (supervisor->clients[i].fd != -1 && (oldest == NULL || supervisor->clients[i].id < oldest->id))
            oldest = &supervisor->clients[i];
    if (oldest == NULL)
        return false;
    zl_control_close_client(oldest);
    return true;
}

static void place_client(struct zl_supervisor *supervisor, int fd) {
    struct zl_control_client *entry = &supervisor->clients[0];
    for (int i = 0; i < ZL_CONTROL_CLIENTS_MAX; i++) {
        if (supervisor->clients[i].fd == -1) {
            entry = &supervisor->clients[i];
            break;
        }
        if (supervisor->clients[i].id < entry->id)
            entry = &supervisor->clients[i];
    }
    if (entry->fd != -1)
        zl_control_close_client(entry);
    *entry = (struct zl_control_client){.fd = fd, .id = supervisor->next_client_id++};
}

/* Accepts a few clients at a time: requests of connected clients are read before more are accepted. */
void zl_control_accept(struct zl_supervisor *supervisor) {
    for (int i = 0; i < ZL_CONTROL_CLIENTS_MAX / 2; i++) {
        int fd = accept4(supervisor->control_fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
        if (fd != -1)
            place_client(supervisor, fd);
        else if ((errno != EMFILE && errno != ENFILE) || !close_oldest_client(supervisor))
            return; /* no client is waiting any more */
    }
}

/* Map and check the snapshot of a SNAPSHOT or CHECK request. Return a control code and set *detail. On failure the
 * caller keeps the descriptor. */
static int map_snapshot(struct zl_supervisor *supervisor, int fd, struct zl_stored_snapshot *stored, int *detail) {
    const void *block;
    int seals = fcntl(fd, F_GET_SEALS);
    if (seals == -1) {
        *detail = errno;
        return ZL_CONTROL_EFD;
    }
    *detail = seals;
    if ((seals & REQUIRED_SEALS) != REQUIRED_SEALS)
        return ZL_CONTROL_ESEAL;
    *stored = ZL_STORED_SNAPSHOT_NONE;
    enum zl_snapshot_fault fault = zl_snapshot_map(fd, &block, &stored->bytes, detail);
    if (*detail != 0)
        return ZL_CONTROL_EFD;
    *detail = (int)fault;
    if (fault != ZL_SNAPSHOT_GOOD)
        return ZL_CONTROL_ESNAPSHOT;
    stored->fd = fd;
    stored->block = block;
    struct zl_snapshot snapshot;
    zl_snapshot_view(&snapshot, block);
    struct zl_counters_header *counters = supervisor->counters;
    int code = ZL_CONTROL_OK;
    if (zl_quarantine_contains(supervisor, snapshot.header))
        code = ZL_CONTROL_EASIDE;
    else if (zl_snapshot_backend_slots(&snapshot) > counters->backend_slots ||
             zl_snapshot_endpoint_slots(&snapshot) > counters->endpoint_slots)
        code = ZL_CONTROL_ESLOT;
    if (code != ZL_CONTROL_OK)
        zl_stored_snapshot_unmap(stored);
    return code;
}

static int check_snapshot(struct zl_supervisor *supervisor, int fd, int *detail) {
    struct zl_stored_snapshot stored;
    int code = map_snapshot(supervisor, fd, &stored, detail);
    if (code == ZL_CONTROL_OK)
        zl_stored_snapshot_unmap(&stored);
    return code;
}

/* Queue the snapshot that came with a SNAPSHOT request. */
static int take_snapshot(struct zl_supervisor *supervisor, const struct zl_pending_request *pending, int fd,
                         int *detail) {
    struct zl_stored_snapshot stored;
    int code = map_snapshot(supervisor, fd, &stored, detail);
    if (code != ZL_CONTROL_OK)
        return code;
    struct zl_queued_snapshot *queued = supervisor->queue_length < QUEUE_MAX ? calloc(1, sizeof *queued) : NULL;
    if (queued == NULL) {
        *detail = ENOMEM;
        zl_stored_snapshot_unmap(&stored);
        return ZL_CONTROL_ESYSTEM;
    }
    queued->pending = *pending;
    queued->snapshot = stored;
    zl_snapshot_queue_add(supervisor, queued);
    return ZL_CONTROL_OK;
}

static int take_handover(struct zl_supervisor *supervisor, const struct zl_pending_request *pending,
                         const struct zl_control_request *request, int fd) {
    if (request->threads > ZL_COUNTERS_MAX_THREADS || request->max_connections > ZL_CONNECTIONS_MAX ||
        request->tls_records > ZL_CONTROL_TLS_RECORDS_LIBSSL)
        return ZL_CONTROL_ETYPE;
    struct zl_handover handover = {.pending = *pending, .exec_fd = fd};
    handover.limits = (struct zl_worker_limits){request->threads, request->max_connections, request->max_memory_mib,
                                                request->tls_records};
    handover.grace_ms = request->arg < GRACE_MAX_MS ? request->arg : GRACE_MAX_MS;
    return zl_workers_request_handover(supervisor, &handover);
}

/* Takes over `fd`. Draining workers get no new requests, and so no file. */
static void take_buffer_folder(struct zl_supervisor *supervisor, int fd, uint64_t mib) {
    if (supervisor->buffer_folder_fd != -1)
        close(supervisor->buffer_folder_fd);
    supervisor->buffer_folder_fd = fd;
    supervisor->buffer_mib = mib;
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++) {
        struct zl_worker_process *worker = &supervisor->workers[i];
        if (worker->link_fd != -1 && worker->state != ZL_LANE_DRAINING &&
            zl_buffer_file_send(supervisor, worker->link_fd) == -1)
            zl_worker_process_kill(supervisor, worker);
    }
}

/* The reply is sent first: the connection ends when the supervisor becomes the new executable. */
static void upgrade_supervisor(struct zl_supervisor *supervisor, const struct zl_pending_request *pending, int fd) {
    int code = zl_upgrade_check(supervisor, fd);
    zl_control_send_reply(supervisor, pending, &(struct zl_reply_content){.code = code});
    if (code == ZL_CONTROL_OK)
        zl_upgrade_exec(supervisor, fd);
}

/* Handle a request of valid size. Return true if the descriptor was taken over. */
static bool handle_request(struct zl_supervisor *supervisor, const struct zl_pending_request *pending,
                           const struct zl_control_request *request, int fd) {
    uint16_t type = request->head.type;
    int reply_fds[ZL_TELEMETRY_FDS];
    struct zl_reply_content reply = {.fds = reply_fds};
    if (request->head.magic != ZL_CONTROL_MAGIC) {
        reply.code = ZL_CONTROL_EMAGIC;
    } else if (request->head.version != ZL_CONTROL_VERSION) {
        reply.code = ZL_CONTROL_ENEWER;
    } else if (type == ZL_CONTROL_HELLO) {
        reply_fds[reply.fd_count++] = supervisor->counters_reader_fd;
    } else if (type == ZL_CONTROL_FETCH_SNAPSHOT) {
        int wanted = request->arg == 1 ? supervisor->quarantined_fd : supervisor->snapshot.fd;
        if (wanted == -1)
            reply.code = ZL_CONTROL_ENONE;
        else
            reply_fds[reply.fd_count++] = wanted;
    } else if (type == ZL_CONTROL_REOPEN_LOG) {
        if (supervisor->options.access_log_path == NULL)
            reply.code = ZL_CONTROL_ENONE;
        zl_access_log_file_reopen(supervisor);
        zl_workers_share_access_log(supervisor);
    } else if (type == ZL_CONTROL_OBSERVE) {
        if (!zl_telemetry_is_mapped(&supervisor->telemetry))
            reply.code = ZL_CONTROL_ENONE;
        else
            reply.fd_count = ZL_TELEMETRY_FDS;
        memcpy(reply_fds, supervisor->telemetry.fds, sizeof reply_fds);
        reply_fds[ZL_TELEMETRY_RECORDER] = supervisor->recorder_reader_fd;
    } else if (type == ZL_CONTROL_SHUTDOWN) {
        zl_workers_shut_down(supervisor, request->arg);
    } else if (type == ZL_CONTROL_CHECK) {
        reply.code = fd == -1 ? ZL_CONTROL_EFD : check_snapshot(supervisor, fd, &reply.detail);
    } else if (type == ZL_CONTROL_BUFFER && fd == -1) {
        reply.code = ZL_CONTROL_EFD;
    } else if (type == ZL_CONTROL_BUFFER) {
        take_buffer_folder(supervisor, fd, request->arg);
        zl_control_send_reply(supervisor, pending, &reply);
        return true;
    } else if (type != ZL_CONTROL_SNAPSHOT && type != ZL_CONTROL_UPGRADE && type != ZL_CONTROL_UPGRADE_KEEPER) {
        reply.code = ZL_CONTROL_ETYPE;
    } else if (supervisor->state.phase == ZL_SUPERVISOR_SHUTTING_DOWN) {
        reply.code = ZL_CONTROL_EDRAINING;
    } else if (type == ZL_CONTROL_UPGRADE_KEEPER) {
        upgrade_supervisor(supervisor, pending, fd);
        return false;
    } else if (type == ZL_CONTROL_UPGRADE) {
        reply.code = take_handover(supervisor, pending, request, fd);
        if (reply.code == ZL_CONTROL_OK)
            return true; /* the reply follows when the new worker serves */
    } else if (fd == -1) {
        reply.code = ZL_CONTROL_EFD;
    } else {
        reply.code = take_snapshot(supervisor, pending, fd, &reply.detail);
        if (reply.code == ZL_CONTROL_OK)
            return true; /* the reply follows when the snapshot is applied */
        zl_supervisor_log(supervisor, "snapshot-refused code=%d detail=%d", reply.code, reply.detail);
    }
    zl_control_send_reply(supervisor, pending, &reply);
    return false;
}

void zl_control_read(struct zl_supervisor *supervisor, struct zl_control_client *client) {
    struct zl_control_request request = {0};
    int fds[ZL_FDPASS_MAX];
    size_t fd_count;
    ssize_t got = zl_fdpass_recv(client->fd, &request, sizeof request, fds, &fd_count);
    if (got == 0 || (got == -1 && errno != EMSGSIZE && errno != EAGAIN)) {
        zl_control_close_client(client);
        return;
    }
    if (got == -1 && errno == EAGAIN)
        return;
    bool is_taken = false, is_whole = got == sizeof request;
    struct zl_pending_request pending = {client->id, request.head.request_id, request.head.type};
    if (is_whole && fd_count <= 1)
        is_taken = handle_request(supervisor, &pending, &request, fd_count == 1 ? fds[0] : -1);
    else
        zl_control_send_reply(supervisor, &pending,
                              &(struct zl_reply_content){.code = is_whole ? ZL_CONTROL_EFD : ZL_CONTROL_ESIZE});
    for (size_t i = is_taken ? 1 : 0; i < fd_count; i++)
        close(fds[i]);
}
