/* SPDX-License-Identifier: Apache-2.0 */
/* Reports events to supervisor_core.c and carries out its decisions. A hand-over starts a successor beside the serving
 * worker, with the same sockets, snapshot and counters. When the successor is ready, it serves, and the predecessor
 * drains. If anything fails before that, the current worker keeps serving. */
#include "proxy/supervisor/workers.h"

#include <errno.h>
#include <unistd.h>

#include "base/clock.h"
#include "proxy/supervisor/bind_listeners.h"
#include "proxy/supervisor/log.h"
#include "proxy/supervisor/quarantine.h"
#include "proxy/supervisor/snapshot_queue.h"
#include "proxy/supervisor/state.h"

#define START_TIMEOUT_NS (10 * ZL_NS_PER_S) /* from its start until the successor is ready; normally about 10 ms */
#define GRACE_MAX_MS     86400000u

static struct zl_supervisor_event event_of(enum zl_supervisor_event_type type, uint8_t lane) {
    return (struct zl_supervisor_event){.type = (uint8_t)type, .lane = lane};
}

static struct zl_supervisor_event start_failed_event(int error) {
    return (struct zl_supervisor_event){.type = ZL_ON_START_FAILED, .lane = ZL_NO_WORKER, .detail = error};
}

static struct zl_supervisor_event start_worker(struct zl_supervisor *supervisor) {
    struct zl_bind_failures bind_failures;
    /* an adopted worker that was draining has passed no listening sockets */
    zl_bind_listeners(supervisor, &bind_failures);
    struct zl_worker_process *worker =
        zl_worker_process_spawn(supervisor, supervisor->exec_fd, &supervisor->options.limits, ZL_LANE_SERVING);
    if (worker == NULL) {
        int error = errno;
        zl_supervisor_log(supervisor, "worker-start-failed errno=%d", error);
        return start_failed_event(error);
    }
    zl_worker_process_start_serving(supervisor, worker);
    return event_of(ZL_ON_WORKER_STARTED, zl_worker_process_lane(supervisor, worker));
}

static struct zl_supervisor_event start_successor(struct zl_supervisor *supervisor) {
    int error = zl_sockets_bind_for_threads(&supervisor->sockets, supervisor->handover.limits.threads);
    if (error != 0)
        return start_failed_event(error);
    struct zl_worker_process *worker =
        zl_worker_process_spawn(supervisor, supervisor->handover.exec_fd, &supervisor->handover.limits, ZL_LANE_RISING);
    if (worker == NULL)
        return start_failed_event(errno);
    worker->deadline_ns = zl_clock_now_ns() + START_TIMEOUT_NS;
    return event_of(ZL_ON_WORKER_STARTED, zl_worker_process_lane(supervisor, worker));
}

static struct zl_supervisor_event hand_over(struct zl_supervisor *supervisor) {
    struct zl_worker_process *worker = zl_supervisor_serving_worker(supervisor);
    struct zl_worker_process *old =
        supervisor->state.other == ZL_NO_WORKER ? NULL : &supervisor->workers[supervisor->state.other];
    supervisor->options.limits = worker->limits;
    zl_steer_listeners(supervisor); /* before the predecessor drains */
    int error = zl_sockets_set_active(&supervisor->sockets, worker->limits.threads);
    if (error != 0)
        zl_supervisor_log(supervisor, "sockets-kept errno=%d", error);
    zl_worker_process_start_serving(supervisor, worker);
    uint64_t took_us = (zl_clock_now_ns() - worker->started_ns) / 1000;
    zl_supervisor_log(supervisor, "worker-took-over pid=%d from=%d threads=%u us=%llu", (int)worker->pid,
                      old != NULL ? (int)old->pid : 0, worker->limits.threads, (unsigned long long)took_us);
    zl_quarantine_lift(supervisor);
    if (supervisor->snapshot.fd != -1)
        zl_snapshot_queue_note_applied(supervisor, supervisor->sequence, supervisor->snapshot.block->revision, 0);
    if (old != NULL)
        zl_worker_process_drain(supervisor, old, supervisor->handover.grace_ms, true);
    if (old != NULL && old->link_fd != -1 && !old->has_unreadable_snapshot)
        return event_of(ZL_ON_NOTHING, 0); /* the predecessor reports when it accepts no more */
    return event_of(ZL_ON_STOPPED_ACCEPTING, supervisor->state.other);
}

/* End the hand-over and reply to the client that requested it. */
static void finish_handover(struct zl_supervisor *supervisor, int code, int detail) {
    struct zl_handover done = supervisor->handover;
    supervisor->handover = (struct zl_handover){.exec_fd = -1};
    if (code != ZL_CONTROL_OK)
        zl_supervisor_log(supervisor, "upgrade-failed code=%d detail=%d", code, detail);
    if (done.exec_fd != -1) {
        int unwanted = code == ZL_CONTROL_OK ? supervisor->exec_fd : done.exec_fd;
        if (code == ZL_CONTROL_OK)
            supervisor->exec_fd = done.exec_fd; /* crashed workers are restarted from the same executable */
        if (unwanted != -1)
            close(unwanted);
    }
    if (done.pending.client_id != 0)
        zl_control_send_reply(supervisor, &done.pending, &(struct zl_reply_content){.code = code, .detail = detail});
}

static void abandon_handover(struct zl_supervisor *supervisor, const struct zl_supervisor_event *why) {
    bool has_started = why->type == ZL_ON_WORKER_EXITED;
    int unstarted = why->detail == EBUSY ? ZL_CONTROL_EBUSY : ZL_CONTROL_ESYSTEM;
    finish_handover(supervisor, has_started ? ZL_CONTROL_EUPGRADE : unstarted, why->detail);
}

static void drain_all(struct zl_supervisor *supervisor, uint64_t grace_ms) {
    struct zl_counters_header *counters = supervisor->counters;
    zl_supervisor_log(supervisor, "drain grace_ms=%llu", (unsigned long long)grace_ms);
    atomic_store_explicit(&counters->is_draining, 1, memory_order_relaxed);
    zl_sockets_prune(&supervisor->sockets, NULL);
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++) {
        struct zl_worker_process *worker = &supervisor->workers[i];
        if (worker->pid != 0 && worker->state == ZL_LANE_RISING)
            zl_worker_process_kill(supervisor, worker);
        if (worker->pid != 0)
            zl_worker_process_drain(supervisor, worker, grace_ms, false);
    }
}

/* Carry out the action that event `why` has caused. Return the resulting event. */
static struct zl_supervisor_event perform_action(struct zl_supervisor *supervisor, enum zl_supervisor_action action,
                                                 const struct zl_supervisor_event *why) {
    switch (action) {
    case ZL_DO_START_WORKER:      return start_worker(supervisor);
    case ZL_DO_START_SUCCESSOR:   return start_successor(supervisor);
    case ZL_DO_HAND_OVER:         return hand_over(supervisor);
    case ZL_DO_COMPLETE_HANDOVER: finish_handover(supervisor, ZL_CONTROL_OK, 0); break;
    case ZL_DO_ABANDON_HANDOVER:  abandon_handover(supervisor, why); break;
    case ZL_DO_QUARANTINE:
        zl_snapshot_queue_refuse(supervisor, ZL_CONTROL_EASIDE, 0);
        zl_quarantine_add_current(supervisor);
        break;
    case ZL_DO_DRAIN_ALL:       drain_all(supervisor, why->span_ns / ZL_NS_PER_MS); break;
    case ZL_DO_WAIT:
    case ZL_DO_REFUSE_HANDOVER: break;
    }
    return event_of(ZL_ON_NOTHING, 0);
}

/* Let the core decide about the event, carry out the decision, and repeat with the resulting event. Return the first
 * action. */
static enum zl_supervisor_action handle_event(struct zl_supervisor *supervisor, struct zl_supervisor_event event) {
    enum zl_supervisor_action first = ZL_DO_WAIT;
    for (bool is_first = true; event.type != ZL_ON_NOTHING; is_first = false) {
        event.now_ns = zl_clock_now_ns();
        struct zl_supervisor_decision next = zl_supervisor_decide(supervisor->state, &event);
        supervisor->state = next.state;
        first = is_first ? next.action : first;
        event = perform_action(supervisor, next.action, &event);
    }
    return first;
}

/* Kill workers whose deadline has passed. */
static void kill_overdue(struct zl_supervisor *supervisor) {
    uint64_t now = zl_clock_now_ns();
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++) {
        struct zl_worker_process *worker = &supervisor->workers[i];
        if (worker->pid == 0 || worker->deadline_ns == 0 || now < worker->deadline_ns)
            continue;
        errno = ETIMEDOUT;
        zl_worker_process_kill(supervisor, worker);
        worker->deadline_ns = now + ZL_NS_PER_S; /* the worker exits in a moment; otherwise it is killed again */
    }
}

static bool is_successor_ready(const struct zl_supervisor *supervisor) {
    if (supervisor->state.phase != ZL_SUPERVISOR_SUCCESSOR_STARTING)
        return false;
    const struct zl_worker_process *worker = &supervisor->workers[supervisor->state.other];
    /* Without a snapshot the successor has nothing to apply, unless the serving worker uses one that this build cannot
     * read. */
    bool is_unrouted =
        supervisor->snapshot.fd == -1 && (supervisor->state.serving == ZL_NO_WORKER ||
                                          !supervisor->workers[supervisor->state.serving].has_unreadable_snapshot);
    return worker->is_ready && (is_unrouted || worker->applied_sequence == supervisor->sequence);
}

void zl_workers_run_due(struct zl_supervisor *supervisor) {
    kill_overdue(supervisor);
    if (is_successor_ready(supervisor))
        handle_event(supervisor, event_of(ZL_ON_SUCCESSOR_READY, supervisor->state.other));
    struct zl_supervisor_event time = event_of(ZL_ON_TICK, ZL_NO_WORKER);
    const struct zl_worker_process *serving = zl_supervisor_serving_worker(supervisor);
    time.is_applying =
        serving != NULL && !serving->has_unreadable_snapshot && zl_snapshot_queue_is_applying(supervisor);
    handle_event(supervisor, time);
}

int zl_workers_request_handover(struct zl_supervisor *supervisor, const struct zl_handover *handover) {
    if (handle_event(supervisor, event_of(ZL_ON_HANDOVER_REQUEST, ZL_NO_WORKER)) == ZL_DO_REFUSE_HANDOVER)
        return ZL_CONTROL_EBUSY;
    const struct zl_worker_limits *now = &supervisor->options.limits;
    struct zl_worker_limits *wanted = &supervisor->handover.limits;
    supervisor->handover = *handover;
    if (wanted->threads == 0)
        wanted->threads = now->threads;
    if (wanted->max_connections == 0)
        wanted->max_connections = now->max_connections;
    if (wanted->max_memory_mib == 0)
        wanted->max_memory_mib = now->max_memory_mib;
    if (wanted->tls_records == 0)
        wanted->tls_records = now->tls_records;
    return ZL_CONTROL_OK;
}

void zl_workers_note_adopted(struct zl_supervisor *supervisor, struct zl_worker_process *worker) {
    handle_event(supervisor, event_of(ZL_ON_WORKER_STARTED, zl_worker_process_lane(supervisor, worker)));
}

void zl_workers_note_stopped_accepting(struct zl_supervisor *supervisor, struct zl_worker_process *worker) {
    handle_event(supervisor, event_of(ZL_ON_STOPPED_ACCEPTING, zl_worker_process_lane(supervisor, worker)));
}

void zl_workers_note_exit(struct zl_supervisor *supervisor, struct zl_worker_process *worker) {
    struct zl_supervisor_event event = event_of(ZL_ON_WORKER_EXITED, zl_worker_process_lane(supervisor, worker));
    struct zl_worker_exit end = zl_worker_process_reap(supervisor, worker);
    event.detail = end.status;
    event.span_ns = end.lived_ns;
    if (event.lane == supervisor->state.serving) {
        supervisor->applied_revision = 0;
        if (end.was_applying && end.is_crash && !supervisor->snapshot.is_proven)
            event.crashes = ++supervisor->snapshot.crashes;
    }
    handle_event(supervisor, event);
}

void zl_workers_shut_down(struct zl_supervisor *supervisor, uint64_t grace_ms) {
    if (zl_supervisor_is_handing_over(&supervisor->state))
        finish_handover(supervisor, ZL_CONTROL_EDRAINING, 0);
    struct zl_supervisor_event event = event_of(ZL_ON_SHUTDOWN, ZL_NO_WORKER);
    event.span_ns = (grace_ms < GRACE_MAX_MS ? grace_ms : GRACE_MAX_MS) * ZL_NS_PER_MS;
    handle_event(supervisor, event);
}

uint64_t zl_workers_due_ns(const struct zl_supervisor *supervisor) {
    uint64_t next = zl_supervisor_due_ns(&supervisor->state);
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++)
        if (supervisor->workers[i].pid != 0 && supervisor->workers[i].deadline_ns != 0 &&
            supervisor->workers[i].deadline_ns < next)
            next = supervisor->workers[i].deadline_ns;
    return next;
}
