/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshots are applied one after the other: bind missing sockets, send the snapshot to the worker, wait until all its
 * threads use it, reply to the client, close sockets that are no longer listeners. If the worker dies meanwhile, its
 * successor receives the snapshot from worker_process.c. */
#include "proxy/supervisor/snapshot_queue.h"

#include <errno.h>
#include <stdlib.h>

#include "base/clock.h"
#include "proxy/routing/ejection.h"
#include "proxy/supervisor/log.h"
#include "proxy/supervisor/quarantine.h"
#include "proxy/supervisor/state.h"

#define APPLY_TIMEOUT_NS (10 * ZL_NS_PER_S)

static struct zl_queued_snapshot *first_queued(const struct zl_supervisor *supervisor) {
    struct zl_list *node = zl_list_first(&supervisor->queue);
    return node == NULL ? NULL : ZL_CONTAINER_OF(node, struct zl_queued_snapshot, node);
}

static void finish_snapshot(struct zl_supervisor *supervisor, struct zl_queued_snapshot *queued, int code, int detail) {
    const struct zl_snapshot_header *about =
        queued->sequence == 0 ? queued->snapshot.block : supervisor->snapshot.block;
    zl_control_send_reply(
        supervisor, &queued->pending,
        &(struct zl_reply_content){
            .code = code, .detail = detail, .snapshot = about, .bind_failures = &queued->bind_failures});
    zl_list_remove(&queued->node);
    supervisor->queue_length--;
    zl_stored_snapshot_release(&queued->snapshot);
    free(queued);
}

static void expire_ejections(struct zl_supervisor *supervisor, const struct zl_queued_snapshot *queued) {
    struct zl_snapshot previous, next;
    if (supervisor->snapshot.fd == -1)
        return;
    zl_snapshot_view(&previous, supervisor->snapshot.block);
    zl_snapshot_view(&next, queued->snapshot.block);
    zl_ejection_expire_added(supervisor->counters, &previous, &next, zl_clock_now_ns());
}

/* The last applied snapshot is kept in case no worker can apply this one. */
static void apply_snapshot(struct zl_supervisor *supervisor, struct zl_queued_snapshot *queued) {
    expire_ejections(supervisor, queued);
    if (supervisor->snapshot.is_proven) {
        zl_stored_snapshot_release(&supervisor->proven);
        supervisor->proven = zl_stored_snapshot_move(&supervisor->snapshot);
    }
    zl_stored_snapshot_release(&supervisor->snapshot);
    supervisor->snapshot = zl_stored_snapshot_move(&queued->snapshot);
    queued->sequence = ++supervisor->sequence;
    queued->deadline_ns = zl_clock_now_ns() + APPLY_TIMEOUT_NS;
    zl_bind_listeners(supervisor, &queued->bind_failures);
    struct zl_worker_process *serving = zl_supervisor_serving_worker(supervisor);
    if (serving != NULL && !serving->has_unreadable_snapshot)
        /* without a suitable worker, the next one receives the snapshot at its start */
        zl_worker_process_send_snapshot(supervisor, serving);
}

void zl_snapshot_queue_add(struct zl_supervisor *supervisor, struct zl_queued_snapshot *queued) {
    zl_list_push_back(&supervisor->queue, &queued->node);
    supervisor->queue_length++;
}

bool zl_snapshot_queue_advance(struct zl_supervisor *supervisor) {
    struct zl_queued_snapshot *queued;
    bool has_begun = false;
    while ((queued = first_queued(supervisor)) != NULL) {
        if (supervisor->state.phase == ZL_SUPERVISOR_SHUTTING_DOWN) {
            finish_snapshot(supervisor, queued, ZL_CONTROL_EDRAINING, 0);
        } else if (queued->sequence == 0) {
            if (supervisor->state.phase == ZL_SUPERVISOR_SUCCESSOR_STARTING)
                break; /* both workers need the same snapshot for the hand-over, which takes only milliseconds */
            apply_snapshot(supervisor, queued);
            has_begun = true;
        } else if (zl_clock_now_ns() >= queued->deadline_ns) {
            finish_snapshot(supervisor, queued, ZL_CONTROL_EWORKER, 0);
        } else {
            break;
        }
    }
    return has_begun && zl_supervisor_serving_worker(supervisor) != NULL &&
           zl_supervisor_serving_worker(supervisor)->has_unreadable_snapshot;
}

/* The serving worker cannot apply a snapshot that an earlier worker has applied. If the worker has no routing at all,
 * it is killed: its successor may have enough memory. */
static void kill_unrouted_worker(struct zl_supervisor *supervisor, int error) {
    struct zl_worker_process *serving = zl_supervisor_serving_worker(supervisor);
    if (serving->applied_sequence != 0)
        return;
    zl_supervisor_log(supervisor, "snapshot-not-applied errno=%d", error);
    errno = error;
    zl_worker_process_kill(supervisor, serving);
}

void zl_snapshot_queue_note_applied(struct zl_supervisor *supervisor, uint64_t sequence, uint64_t revision, int error) {
    if (sequence == supervisor->sequence && error == 0) {
        struct zl_snapshot snapshot;
        zl_snapshot_view(&snapshot, supervisor->snapshot.block);
        zl_sockets_prune(&supervisor->sockets, &snapshot);
        supervisor->applied_revision = revision;
        supervisor->snapshot.is_proven = true;
        for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++)
            zl_worker_process_sync_draining(supervisor, &supervisor->workers[i]);
    }
    if (zl_snapshot_queue_is_applying(supervisor) && first_queued(supervisor)->sequence == sequence)
        finish_snapshot(supervisor, first_queued(supervisor),
                        error == 0        ? ZL_CONTROL_OK
                        : error == EPROTO ? ZL_CONTROL_EASIDE
                                          : ZL_CONTROL_ESYSTEM,
                        error);
    if (sequence != supervisor->sequence || error == 0)
        return;
    if (supervisor->snapshot.is_proven) {
        kill_unrouted_worker(supervisor, error);
    } else if (error == EPROTO) { /* the worker will never accept it; other errors may pass */
        zl_quarantine_add_current(supervisor);
    } else {
        zl_supervisor_log(supervisor, "snapshot-not-applied errno=%d", error);
        zl_quarantine_restore_proven(supervisor);
    }
}

void zl_snapshot_queue_refuse(struct zl_supervisor *supervisor, int code, int detail) {
    if (zl_snapshot_queue_is_applying(supervisor))
        finish_snapshot(supervisor, first_queued(supervisor), code, detail);
}

bool zl_snapshot_queue_is_applying(const struct zl_supervisor *supervisor) {
    const struct zl_queued_snapshot *queued = first_queued(supervisor);
    return queued != NULL && queued->sequence != 0;
}

uint64_t zl_snapshot_queue_due_ns(const struct zl_supervisor *supervisor) {
    const struct zl_queued_snapshot *queued = first_queued(supervisor);
    if (queued == NULL || (queued->sequence == 0 && supervisor->state.phase == ZL_SUPERVISOR_SUCCESSOR_STARTING))
        return UINT64_MAX;
    return queued->sequence == 0 ? 0 : queued->deadline_ns;
}
