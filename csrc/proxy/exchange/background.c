/* SPDX-License-Identifier: Apache-2.0 */
/* Exchanges without a client: refreshes of expired entries, and fetches whose client has left. Their frontend discards
 * everything, and they are neither logged nor counted as requests of the endpoint. No client's limits bound them, so
 * their number and their time are limited here. */
#include "proxy/exchange/cache_steps.h"

#include "base/clock.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/formats/recorder.h"
#include "zl/err.h"

#define EXCHANGES_MAX 256u /* of one thread */
#define IDLE_MS       30000u
#define FILL_NS       (120 * ZL_NS_PER_S) /* beside the time until the response's head */

static int discard_interim(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r) {
    (void)t, (void)x, (void)r;
    return ZL_OK;
}

static int discard_reply(struct zl_thread *t, struct zl_exchange *x, enum zl_reply which) {
    (void)t, (void)x, (void)which;
    return ZL_OK;
}

static size_t unlimited_room(const struct zl_exchange *x) {
    (void)x;
    return ZL_RECEIVE_BYTES;
}

static void flush_nothing(const struct zl_exchange *x) { (void)x; }

static void await_nobody(struct zl_thread *t, struct zl_exchange *x) { (void)t, (void)x; }

static void schedule_exchange(struct zl_thread *t, struct zl_exchange *x) {
    zl_list_remove(&x->cache->node);
    zl_list_push_back(&t->exchanges->background_ready, &x->cache->node);
}

static void uncount_exchange(struct zl_thread *t, struct zl_exchange *x) {
    (void)x;
    t->exchanges->background_count--;
}

/* The other functions are never called: the request has no body and no upgrade, and no final head is sent. */
static const struct zl_frontend FRONTEND = {
    .send_interim = discard_interim,
    .send_reply = discard_reply,
    .response_room = unlimited_room,
    .await_client = await_nobody,
    .flush = flush_nothing,
    .schedule = schedule_exchange,
    .finish = uncount_exchange,
    .abort = uncount_exchange,
};

void zl_background_adopt(struct zl_thread *t, struct zl_exchange *x) {
    x->frontend = &FRONTEND;
    x->is_background = true;
    x->client = (struct zl_exchange_client){.logins = &t->exchanges->no_logins};
    x->record.reason = ZL_REASON_NONE;
    x->route.idle_ms = x->route.idle_ms < IDLE_MS ? x->route.idle_ms : IDLE_MS;
    x->cache->until_ns = t->loop.now_ns + x->route.request_ms * ZL_NS_PER_MS + FILL_NS;
    t->exchanges->background_count++;
    schedule_exchange(t, x);
}

/* A PROXY header for the backend describes the client's connection. */
bool zl_background_is_possible(const struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_snapshot_endpoint *endpoint = zl_exchange_find_endpoint(t, x);
    return endpoint != NULL && endpoint->proxy_out == 0 && endpoint->protocol_count == 0 &&
           t->exchanges->background_count < EXCHANGES_MAX && t->pressure == ZL_PRESSURE_NONE && !t->is_draining;
}

bool zl_background_is_wanted(const struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_cache_use *use = x->cache;
    bool is_clients_fault = x->record.reason == ZL_REASON_NONE || x->record.reason == ZL_REASON_CLIENT_TIMEOUT;
    bool is_awaited = use->step == ZL_CACHE_STEP_FORWARDED && use->fetch != NULL && zl_cache_has_waiters(use->fetch);
    return !x->is_background && x->backend.conn != NULL && is_clients_fault &&
           (is_awaited || (use->is_filling && !use->is_overflowed)) && zl_background_is_possible(t, x);
}

static bool copy_use(struct zl_thread *t, struct zl_exchange *copy, const struct zl_cache_use *from,
                     struct zl_str request) {
    struct zl_cache_use *use = zl_cache_use_new(t, copy, from->key.url.len + from->key.context.len);
    if (use == NULL)
        return false;
    use->key = from->key;
    use->key.url.ptr = memcpy(use->text, from->key.url.ptr, from->key.url.len);
    use->key.context.ptr = memcpy(use->text + from->key.url.len, from->key.context.ptr, from->key.context.len);
    use->defaults = from->defaults;
    use->traits.has_credentials = from->traits.has_credentials;
    use->last_purge = from->last_purge;
    use->step = ZL_CACHE_STEP_FORWARDED;
    return zl_cache_use_keep_request(t, use, request);
}

/* Return an exchange with the route and the key of `x`, and with `request` as its buffer's content; or NULL. */
static struct zl_exchange *copy_exchange(struct zl_thread *t, const struct zl_exchange *x, struct zl_str request) {
    struct zl_exchange *copy = zl_slab_alloc(&t->exchanges->slab);
    if (copy == NULL)
        return NULL;
    *copy = (struct zl_exchange){
        .backend = {.slot = ZL_BALANCE_NONE, .retries_left = x->backend.retries_left},
        .request = {.body.is_done = true,
                    .method = ZL_METHOD_GET,
                    .minor = 1,
                    .is_idempotent = true,
                    .is_fully_buffered = true,
                    .is_monitor = x->request.is_monitor},
        .route = x->route,
        .start_ns = t->loop.now_ns,
    };
    zl_list_init(&copy->backend.wait_node);
    zl_record_init(&copy->record, copy->start_ns);
    copy->record.endpoint_key = x->record.endpoint_key;
    if (!copy_use(t, copy, x->cache, request) ||
        zl_pending_append(&copy->request.buffer, &t->blocks, request.ptr, request.len) != ZL_OK) {
        if (copy->cache != NULL)
            zl_cache_use_end(t, copy);
        zl_slab_free(&t->exchanges->slab, copy);
        return NULL;
    }
    return copy;
}

void zl_background_refresh(struct zl_thread *t, const struct zl_exchange *x, struct zl_str head,
                           const struct zl_request *r, struct zl_cache_entry *expired) {
    const struct zl_cache_query query = {x->cache->key, &r->fields, x->cache->traits.has_credentials, t->loop.now_ns};
    struct zl_text request = {.out = t->scratch, .capacity = ZL_SCRATCH_BYTES};
    struct zl_response stored;
    struct zl_cache_entry *fetch;
    if (zl_cache_join(t->cache, &query, expired, ZL_CACHE_NO_THREAD, true, &fetch) != ZL_CACHE_ROLE_LEAD)
        return;
    bool has_stored = expired != NULL && zl_cache_parse_entry(expired, &stored);
    zl_cache_write_fetch(head.ptr, r, has_stored ? &stored : NULL, &request);
    struct zl_exchange *refresh = request.is_cut ? NULL : copy_exchange(t, x, zl_text_since(&request, 0));
    if (refresh == NULL) {
        zl_cache_end_fetch(t->cache, fetch, ZL_FETCH_OVER);
        return;
    }
    refresh->cache->fetch = fetch;
    refresh->cache->entry = has_stored ? zl_cache_entry_hold(expired) : NULL;
    refresh->cache->is_launch_due = true;
    zl_background_adopt(t, refresh);
}
