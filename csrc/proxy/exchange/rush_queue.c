/* SPDX-License-Identifier: Apache-2.0 */
/* Any thread may give a slot to a ticket of another thread: it moves the ticket to that thread's `decided`, and wakes
 * the thread. Only the owner touches the ticket's exchange. */
#include "proxy/exchange/rush_queue.h"

#include <stdlib.h>
#include <unistd.h>

#include "base/clock.h"
#include "proxy/exchange/spooling.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/records/events.h"
#include "proxy/routing/ejection.h"

#define BODY_MAX_BYTES (UINT64_C(64) << 10) /* with a longer body, the wait for the head says little about the app */
#define RESUME_NS      (30 * ZL_NS_PER_S)   /* how long a new worker looks for the limits of the one before */
#define PUBLISHED_NS   (10 * ZL_NS_PER_S)   /* an older limit belongs to a rush that is over */

enum ticket_state { NEW, QUEUED, HAS_SLOT, REFUSED };

struct zl_rush_ticket {
    struct zl_rush_place place; /* in the endpoint's queue */
    struct zl_list node;        /* in the thread's `decided` */
    struct zl_thread *thread;
    struct zl_exchange *exchange; /* NULL: the ticket belongs to an abandoned connection */
    uint64_t slot_ns;             /* when it got its slot */
    uint64_t sent_ns;             /* abandoned: when the request was sent */
    uint32_t endpoint_slot;
    uint8_t state; /* enum ticket_state; one that needs no slot stays NEW */
    uint8_t kind;
};

struct zl_rush_table *zl_rush_table_new(uint64_t now_ns) {
    struct zl_rush_table *table = calloc(1, sizeof *table);
    if (table == NULL || (table->endpoints = calloc(ZL_COUNTERS_ENDPOINT_SLOTS, sizeof *table->endpoints)) == NULL) {
        free(table);
        return NULL;
    }
    pthread_mutex_init(&table->lock, NULL);
    table->created_ns = now_ns;
    return table;
}

void zl_rush_table_free(struct zl_rush_table *table) {
    if (table == NULL)
        return;
    pthread_mutex_destroy(&table->lock);
    free(table->endpoints);
    free(table);
}

void zl_rush_thread_init(struct zl_thread *t) {
    struct zl_rush_thread *own = &t->exchanges->rush;
    zl_slab_init(&own->tickets, sizeof(struct zl_rush_ticket));
    own->tickets.memory = &t->shared->memory_limit.memory;
    zl_list_init(&own->decided);
    zl_list_init(&own->abandoned);
}

/* --- an endpoint, with the lock --- */

static bool may_shed(const struct zl_snapshot_endpoint *endpoint) {
    return endpoint != NULL && (endpoint->flags & ZL_ENDPOINT_NO_SHEDDING) == 0;
}

/* Return the endpoint's set if it has members, else NULL. */
static const struct zl_snapshot_set *find_members(const struct zl_thread *t, uint32_t slot) {
    uint32_t set = zl_routing_find_set(t->routing, slot);
    const struct zl_snapshot_set *sets = t->routing->snapshot.sets;
    return set != ZL_ROUTING_NONE && sets[set].member_count > 0 ? &sets[set] : NULL;
}

static const struct zl_snapshot_backend *member_at(const struct zl_thread *t, const struct zl_snapshot_set *set,
                                                   uint32_t index) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    return &s->backends[s->members[set->member_first + index].backend];
}

static uint64_t load_counter(zl_counter *c) { return atomic_load_explicit(c, memory_order_relaxed); }

static struct zl_rush_backends inspect_backends(struct zl_thread *t, const struct zl_rush_endpoint *e,
                                                const struct zl_snapshot_set *set) {
    struct zl_rush_backends backends = {.open = e->abandoned, .count = set->member_count};
    backends.minute = (uint32_t)(zl_clock_read_ns(CLOCK_REALTIME) / (60 * ZL_NS_PER_S));
    for (uint32_t i = 0; i < set->member_count; i++)
        backends.open += load_counter(&zl_counters_backend_at(t->shared->counters, member_at(t, set, i)->slot)->open);
    return backends;
}

/* Write the limit to the counters of the set's first member, where the next worker finds it. */
static void publish_limit(struct zl_thread *t, const struct zl_rush *r, const struct zl_snapshot_backend *first) {
    struct zl_counters_upstream *u = zl_thread_backend_counters(t, first->slot, first->key);
    atomic_store_explicit(&u->rush_limit, (uint64_t)r->terms.limit, memory_order_relaxed);
    atomic_store_explicit(&u->rush_target_ms, (uint64_t)(r->terms.target_s * 1000), memory_order_relaxed);
    atomic_store_explicit(&u->rush_at_ns, r->needed_ns, memory_order_relaxed);
    atomic_store_explicit(&u->rush_patient_ms, (uint64_t)(r->terms.patient_s * 1000), memory_order_relaxed);
    atomic_store_explicit(&u->rush_refusing_ns, r->terms.refusing_ns, memory_order_relaxed);
}

static void resume_limit(struct zl_thread *t, struct zl_rush *r, const struct zl_snapshot_backend *first) {
    struct zl_counters_header *counters = t->shared->counters;
    for (uint32_t block = 0; block < load_counter(&counters->blocks_used); block++) {
        struct zl_counters_upstream *u = zl_counters_upstream_at(counters, block, first->slot);
        uint64_t limit = load_counter(&u->rush_limit), target_ms = load_counter(&u->rush_target_ms);
        uint64_t patient_ms = load_counter(&u->rush_patient_ms);
        const struct zl_rush_terms terms = {(double)limit, (double)target_ms / 1000,
                                            (double)(patient_ms > 0 ? patient_ms : 2 * ZL_RUSH_WAIT_MS) / 1000,
                                            load_counter(&u->rush_refusing_ns)};
        if (block - t->shared->first_block >= t->shared->threads && load_counter(&u->key) == first->key && limit > 0 &&
            target_ms > 0 && load_counter(&u->rush_at_ns) + PUBLISHED_NS > t->loop.now_ns)
            zl_rush_resume(r, terms, t->loop.now_ns);
    }
}

static void decide_ticket(struct zl_rush_ticket *ticket, bool has_slot, uint64_t now_ns) {
    struct zl_list *decided = &ticket->thread->exchanges->rush.decided;
    ticket->state = has_slot ? HAS_SLOT : REFUSED;
    ticket->slot_ns = now_ns;
    if (zl_list_is_empty(decided)) {
        ssize_t done = write(ticket->thread->wake.fd, &(uint64_t){1}, sizeof(uint64_t)); /* EAGAIN: it is readable */
        (void)done;
    }
    zl_list_push_back(decided, &ticket->node);
}

static struct zl_rush_endpoint *lock_endpoint(struct zl_thread *t, uint32_t slot) {
    const struct zl_snapshot_endpoint *endpoint = zl_routing_find_endpoint(t->routing, slot);
    struct zl_rush_endpoint *e = &t->shared->rushes->endpoints[slot];
    pthread_mutex_lock(&t->shared->rushes->lock);
    if (e->queue.all.next == NULL)
        zl_rush_order_init(&e->queue);
    if (endpoint != NULL && e->key != endpoint->key) {
        e->key = endpoint->key;
        e->rush.stage = ZL_RUSH_CALM;
    }
    return e;
}

static void decide_stage(struct zl_thread *t, struct zl_rush_endpoint *e, uint32_t slot) {
    struct zl_rush_table *table = t->shared->rushes;
    const struct zl_snapshot_set *set = find_members(t, slot);
    struct zl_rush *r = &e->rush;
    if (set == NULL || !may_shed(zl_routing_find_endpoint(t->routing, slot))) {
        r->stage = ZL_RUSH_CALM;
        return;
    }
    bool is_new = !atomic_load_explicit(&table->is_watched[slot], memory_order_relaxed);
    if (is_new && r->stage == ZL_RUSH_WATCHING && t->loop.now_ns < table->created_ns + RESUME_NS)
        resume_limit(t, r, member_at(t, set, 0));
    bool was_limiting = r->stage == ZL_RUSH_LIMITING;
    zl_rush_note_replicas(r, set->member_count, t->loop.now_ns);
    if (zl_rush_is_due(r, t->loop.now_ns))
        zl_rush_decide(r, inspect_backends(t, e, set), t->loop.now_ns);
    if (r->stage != ZL_RUSH_LIMITING)
        return;
    publish_limit(t, r, member_at(t, set, 0));
    if (!was_limiting)
        zl_thread_emit_event(t, (struct zl_event){.code = ZL_EVENT_RUSH, .endpoint_key = e->key}, (struct zl_str){0});
}

/* Carry out what follows from the changes since lock_endpoint. */
static void unlock_endpoint(struct zl_thread *t, struct zl_rush_endpoint *e) {
    struct zl_rush_table *table = t->shared->rushes;
    uint32_t slot = (uint32_t)(e - table->endpoints);
    decide_stage(t, e, slot);
    bool has_slot;
    for (struct zl_rush_place *place; (place = zl_rush_order_take(&e->queue, &e->rush, t->loop.now_ns, &has_slot));)
        decide_ticket(ZL_CONTAINER_OF(place, struct zl_rush_ticket, place), has_slot, t->loop.now_ns);
    bool is_watched = e->rush.stage != ZL_RUSH_CALM;
    if (atomic_load_explicit(&table->is_watched[slot], memory_order_relaxed) != is_watched)
        atomic_store_explicit(&table->is_watched[slot], is_watched, memory_order_relaxed);
    pthread_mutex_unlock(&table->lock);
}

static void free_ticket(struct zl_thread *t, struct zl_rush_endpoint *e, struct zl_rush_ticket *ticket) {
    if (ticket->state == HAS_SLOT)
        zl_rush_free_slot(&e->rush, ticket->slot_ns);
    if (ticket->state == QUEUED) {
        zl_rush_order_remove(&e->queue, &ticket->place);
        zl_rush_note_shed(&e->rush, t->loop.now_ns);
    }
    e->abandoned -= ticket->exchange == NULL;
    zl_list_remove(&ticket->node);
    zl_slab_free(&t->exchanges->rush.tickets, ticket);
}

/* --- requests --- */

/* Is the wait for this request's head that of a visitor for the app? */
static bool is_measured(const struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_body *b = &x->request.body;
    bool is_bounded = b->is_done || b->kind == ZL_BODY_LENGTH || zl_exchange_unread_bytes(x) == UINT64_MAX;
    return !x->is_asking && !x->is_background && !x->request.is_upgrade && is_bounded &&
           b->bytes + b->left <= BODY_MAX_BYTES && may_shed(zl_exchange_find_endpoint(t, x));
}

static uint8_t kind_of(const struct zl_exchange *x) {
    const struct zl_record *r = &x->record;
    return zl_rush_kind_of(r->method, zl_str_of(r->text + r->client_bytes + r->host_bytes, r->kept_bytes));
}

static struct zl_rush_ticket *new_ticket(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_rush_ticket *ticket = zl_slab_alloc(&t->exchanges->rush.tickets);
    if (ticket == NULL)
        return NULL;
    *ticket = (struct zl_rush_ticket){.thread = t, .exchange = x, .endpoint_slot = x->route.endpoint_slot};
    ticket->kind = kind_of(x);
    ticket->place.came_ns = t->loop.now_ns;
    zl_list_init(&ticket->node);
    return ticket;
}

bool zl_rush_queue_admit(struct zl_thread *t, struct zl_exchange *x) {
    if (x->ticket != NULL || !is_measured(t, x) || (x->ticket = new_ticket(t, x)) == NULL)
        return true;
    struct zl_rush_endpoint *e = lock_endpoint(t, x->route.endpoint_slot);
    enum zl_rush_admission admission = zl_rush_admit(&e->rush, x->ticket->kind, t->loop.now_ns);
    x->ticket->state = admission == ZL_RUSH_HAS_SLOT ? HAS_SLOT : NEW;
    x->ticket->slot_ns = t->loop.now_ns;
    if (admission == ZL_RUSH_MUST_WAIT) {
        x->ticket->state = QUEUED;
        x->ticket->place.sender = (uint8_t)zl_spooling_hash_sender(&x->record);
        zl_rush_order_add(&e->queue, &x->ticket->place);
    }
    unlock_endpoint(t, e);
    return admission != ZL_RUSH_MUST_WAIT;
}

struct zl_exchange *zl_rush_queue_take_decided(struct zl_thread *t, bool *has_slot) {
    pthread_mutex_lock(&t->shared->rushes->lock);
    struct zl_list *node = zl_list_pop_front(&t->exchanges->rush.decided);
    pthread_mutex_unlock(&t->shared->rushes->lock);
    if (node == NULL)
        return NULL;
    struct zl_rush_ticket *ticket = ZL_CONTAINER_OF(node, struct zl_rush_ticket, node);
    *has_slot = ticket->state == HAS_SLOT;
    return ticket->exchange;
}

void zl_rush_queue_tick(struct zl_thread *t, struct zl_exchange *x) {
    unlock_endpoint(t, lock_endpoint(t, x->route.endpoint_slot));
}

static void count_refusal(struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_snapshot_set *set = find_members(t, x->route.endpoint_slot);
    if (set == NULL)
        return;
    const struct zl_snapshot_backend *backend =
        member_at(t, set, (uint32_t)(zl_balance_random(&t->balance.random) >> 32) % set->member_count);
    zl_count(&zl_thread_backend_counters(t, backend->slot, backend->key)->refused, 1);
}

static struct zl_rush_request describe_request(const struct zl_exchange *x) {
    uint64_t sent_ns = x->backend.sent_ns;
    return (struct zl_rush_request){x->ticket != NULL ? x->ticket->place.came_ns : sent_ns, sent_ns, false, kind_of(x)};
}

void zl_rush_queue_note_head(struct zl_thread *t, struct zl_exchange *x) {
    if (x->ticket == NULL && !is_measured(t, x))
        return;
    struct zl_rush_endpoint *e = lock_endpoint(t, x->route.endpoint_slot);
    zl_rush_note_head(&e->rush, describe_request(x), t->loop.now_ns);
    if (x->ticket != NULL)
        free_ticket(t, e, x->ticket);
    x->ticket = NULL;
    unlock_endpoint(t, e);
}

void zl_rush_queue_note_left(struct zl_thread *t, struct zl_exchange *x) {
    if (x->has_left || x->backend.conn == NULL || zl_phase_is_answered(x->phase) ||
        t->loop.now_ns < describe_request(x).came_ns + ZL_RUSH_LEFT_NS || !is_measured(t, x))
        return;
    x->has_left = true;
    struct zl_rush_endpoint *e = lock_endpoint(t, x->route.endpoint_slot);
    zl_rush_note_left(&e->rush, describe_request(x), t->loop.now_ns);
    unlock_endpoint(t, e);
}

void zl_rush_queue_release(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_rush_endpoint *e = lock_endpoint(t, x->ticket->endpoint_slot);
    if (x->ticket->state == QUEUED || x->ticket->state == REFUSED)
        count_refusal(t, x);
    free_ticket(t, e, x->ticket);
    x->ticket = NULL;
    unlock_endpoint(t, e);
}

/* --- requests whose clients have left --- */

static bool can_abandon(const struct zl_thread *t, const struct zl_exchange *x, const struct zl_backend_conn *bc) {
    return (x->has_left || x->ticket != NULL) && !bc->is_stream && bc->state == ZL_BACKEND_CONN_ACTIVE &&
           x->phase.response == ZL_RESPONSE_NONE && x->request.body.is_done && !zl_conn_has_unsent(&bc->conn) &&
           !zl_conn_has_input(&bc->conn) && !t->is_draining && t->pressure == ZL_PRESSURE_NONE &&
           t->exchanges->rush.abandoned_count < t->shared->max_connections / 2 / t->shared->threads;
}

bool zl_rush_queue_abandon(struct zl_thread *t, struct zl_exchange *x, struct zl_backend_conn *bc) {
    if (!can_abandon(t, x, bc) || (x->ticket == NULL && (x->ticket = new_ticket(t, x)) == NULL))
        return false;
    struct zl_rush_endpoint *e = lock_endpoint(t, x->route.endpoint_slot);
    bool is_probe = x->has_left && zl_rush_take_probe(&e->rush, t->loop.now_ns);
    e->abandoned++;
    unlock_endpoint(t, e);
    if (!is_probe) /* the app may cancel its work, as it would after close(2) */
        zl_conn_shut_down(&bc->conn);
    bc->ticket = x->ticket;
    bc->ticket->exchange = bc->exchange = NULL;
    bc->ticket->sent_ns = x->backend.sent_ns;
    bc->state = ZL_BACKEND_CONN_ABANDONED;
    x->ticket = NULL;
    zl_list_push_back(&t->exchanges->rush.abandoned, &bc->idle);
    t->exchanges->rush.abandoned_count++;
    zl_timer_set(&t->loop.wheel, &bc->conn.timer, x->backend.sent_ns + x->route.request_ms * ZL_NS_PER_MS);
    return true;
}

static void end_abandoned(struct zl_thread *t, struct zl_backend_conn *bc, bool has_head) {
    struct zl_rush_endpoint *e = lock_endpoint(t, bc->ticket->endpoint_slot);
    if (has_head)
        zl_rush_note_head(
            &e->rush, (struct zl_rush_request){bc->ticket->place.came_ns, bc->ticket->sent_ns, true, bc->ticket->kind},
            t->loop.now_ns);
    free_ticket(t, e, bc->ticket);
    unlock_endpoint(t, e);
    zl_list_remove(&bc->idle);
    t->exchanges->rush.abandoned_count--;
    zl_backend_conn_close(t, bc);
}

/* The backend's latency shows the control process that it answers, also while all clients leave. */
static void record_latency(struct zl_thread *t, const struct zl_backend_conn *bc) {
    struct zl_counters_backend *backend = zl_counters_backend_at(t->shared->counters, bc->slot);
    if (load_counter(&backend->key) == bc->key)
        zl_latency_record(backend, (t->loop.now_ns - bc->ticket->sent_ns) / 1000, t->loop.now_ns);
}

void zl_rush_queue_read_abandoned(struct zl_thread *t, struct zl_backend_conn *bc) {
    ssize_t got = zl_conn_has_input(&bc->conn) ? zl_conn_read(&bc->conn, &t->blocks, t->receive, ZL_READ_MIN_BYTES) : 0;
    if (got > 0)
        record_latency(t, bc);
    if (got != 0 || bc->conn.is_at_end)
        end_abandoned(t, bc, got > 0);
}

void zl_rush_queue_close_abandoned(struct zl_thread *t, struct zl_backend_conn *bc) { end_abandoned(t, bc, false); }
