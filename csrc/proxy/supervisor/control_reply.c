/* SPDX-License-Identifier: Apache-2.0 */
/* Every reply describes the whole state of the data plane, so a client needs no further request for it. */
#include "proxy/supervisor/control_reply.h"

#include <string.h>
#include <unistd.h>

#include "loop/fdpass.h"
#include "proxy/formats/version.h"
#include "proxy/supervisor/bind_listeners.h"
#include "proxy/supervisor/state.h"
#include "zl/control.h"

void zl_control_close_client(struct zl_control_client *client) {
    close(client->fd);
    client->fd = -1;
}

static struct zl_control_client *find_client(struct zl_supervisor *supervisor, uint64_t id) {
    for (int i = 0; i < ZL_CONTROL_CLIENTS_MAX; i++)
        if (supervisor->clients[i].fd != -1 && supervisor->clients[i].id == id)
            return &supervisor->clients[i];
    return NULL;
}

static enum zl_control_state state_of(const struct zl_supervisor *supervisor) {
    if (supervisor->state.phase == ZL_SUPERVISOR_SHUTTING_DOWN)
        return ZL_CONTROL_DRAINING;
    return supervisor->state.serving == ZL_NO_WORKER ? ZL_CONTROL_NO_WORKER : ZL_CONTROL_SERVING;
}

static void describe_worker(const struct zl_worker_process *worker, struct zl_control_reply *message) {
    message->worker_pid = (uint32_t)worker->pid;
    message->worker_start_ticks = worker->start_ticks;
    if (worker->is_ready)
        message->worker_flags = ZL_CONTROL_WORKER_READY | (worker->is_confined ? ZL_CONTROL_WORKER_CONFINED : 0) |
                                (worker->is_tls_refused ? ZL_CONTROL_WORKER_TLS_REFUSED : 0) |
                                (worker->takes_switches ? ZL_CONTROL_WORKER_SWITCHES : 0) |
                                (worker->reads_unready ? ZL_CONTROL_WORKER_READS_UNREADY : 0) |
                                (worker->reads_congestion ? ZL_CONTROL_WORKER_READS_CONGESTION : 0) |
                                (worker->serves_http3 ? ZL_CONTROL_WORKER_HTTP3 : 0);
}

void zl_control_send_reply(struct zl_supervisor *supervisor, const struct zl_pending_request *pending,
                           const struct zl_reply_content *reply) {
    struct zl_control_client *client = find_client(supervisor, pending->client_id);
    if (client == NULL)
        return; /* the client has disconnected; its request was carried out all the same */
    struct zl_counters_header *counters = supervisor->counters;
    struct zl_control_reply message = {
        .head = {ZL_CONTROL_MAGIC, ZL_CONTROL_VERSION, pending->type, pending->request_id},
        .code = reply->code,
        .detail = reply->detail,
        .revision = reply->snapshot != NULL ? reply->snapshot->revision : supervisor->applied_revision,
        .generation = atomic_load_explicit(&counters->generation, memory_order_relaxed),
        .threads = supervisor->options.limits.threads,
        .supervisor_pid = (uint32_t)getpid(),
        .supervisor_start_ticks = supervisor->start_ticks,
        .state = state_of(supervisor),
        .listeners = zl_sockets_count_groups(&supervisor->sockets),
        .max_connections = supervisor->options.limits.max_connections,
        .software = "zlayer-dataplane " ZL_DATAPLANE_VERSION,
        .supervisor_generation = supervisor->options.generation,
        /* until a ready worker says otherwise */
        .worker_flags = ZL_CONTROL_WORKER_SWITCHES | ZL_CONTROL_WORKER_READS_UNREADY |
                        ZL_CONTROL_WORKER_READS_CONGESTION | (ZL_HAS_HTTP3 ? ZL_CONTROL_WORKER_HTTP3 : 0),
        .draining = zl_workers_count(supervisor, ZL_LANE_DRAINING),
        .max_memory_mib = supervisor->options.limits.max_memory_mib,
        .tls_records = supervisor->options.limits.tls_records,
        .set_aside_revision = supervisor->quarantined_revision,
        .set_aside_crc32 = supervisor->quarantined_crc32,
    };
    if (supervisor->snapshot.fd != -1) {
        message.snapshot_bytes = supervisor->snapshot.block->size_bytes;
        message.snapshot_crc32 = supervisor->snapshot.block->crc32;
    }
    if (zl_supervisor_serving_worker(supervisor) != NULL)
        describe_worker(zl_supervisor_serving_worker(supervisor), &message);
    if (reply->bind_failures != NULL) {
        message.failed_count = reply->bind_failures->count;
        memcpy(message.failed, reply->bind_failures->first, sizeof message.failed);
    }
    if (zl_fdpass_send(client->fd, &message, sizeof message, reply->fds, reply->fd_count) == -1)
        zl_control_close_client(client);
}
