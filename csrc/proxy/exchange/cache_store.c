/* SPDX-License-Identifier: Apache-2.0 */
/* An entry is private to its exchange until its body is complete; only then does it enter the table. */
#include "proxy/exchange/cache_steps.h"

#include "base/clock.h"
#include "proxy/exchange/gzip.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/records/events.h"

#define GROWTH_MIN_BYTES ((size_t)16 << 10)    /* free room in a body of unknown length before a read */
#define HEAD_MAX_BYTES   ((size_t)40 << 10)    /* below the limit of zl_cache_head_limits */
#define FIELDS_MAX       (ZL_HEADERS_ROOM - 4) /* Date, Age, Content-Range and Content-Length may be added */

/* --- unsafe methods (RFC 9111 §4.4) --- */

static void invalidate_link(struct zl_thread *t, const struct zl_cache_key *key, struct zl_str link) {
    struct zl_text url = {.out = t->scratch, .capacity = ZL_CACHE_URL_MAX_BYTES};
    if (!zl_cache_resolve_link(key->url, link, &url))
        return;
    struct zl_cache_key other = {.endpoint = key->endpoint, .url = zl_text_since(&url, 0)};
    zl_cache_hash(t->cache, &other);
    zl_cache_invalidate(t->cache, &other);
}

/* RFC 9875 §3. A tag that is too long for an event purges everything. */
static void purge_groups(struct zl_thread *t, uint64_t endpoint_key, const struct zl_headers *h) {
    const struct zl_event event = {.code = ZL_EVENT_CACHE_PURGE, .endpoint_key = endpoint_key};
    for (const struct zl_header *field = h->headers; field < h->headers + h->count; field++)
        for (struct zl_str rest = field->value, tag;
             ZL_FIELD_IS(field, "cache-group-invalidation") && zl_cache_next_group(&rest, &tag);) {
            if (tag.len == 0)
                continue;
            zl_cache_note_purge(t->cache, endpoint_key, tag);
            zl_thread_emit_event(t, event, tag.len <= ZL_EVENT_TEXT_BYTES ? tag : (struct zl_str){0});
        }
}

static void invalidate_changed(struct zl_thread *t, const struct zl_cache_key *key, const struct zl_response *r) {
    purge_groups(t, key->endpoint, &r->fields);
    if (r->status >= 400)
        return;
    zl_cache_invalidate(t->cache, key);
    invalidate_link(t, key, zl_field_value(&r->fields, ZL_STR("location")));
    invalidate_link(t, key, zl_field_value(&r->fields, ZL_STR("content-location")));
}

/* --- entries --- */

static enum zl_cache_result judge_response(const struct zl_thread *t, const struct zl_exchange *x,
                                           const struct zl_cache_rule *rule, const struct zl_response *r,
                                           struct zl_cache_terms *terms) {
    const struct zl_cache_circumstances circumstances = {
        .defaults = x->cache->defaults,
        .stale_s = rule->settings.stale_s,
        .has_credentials = x->cache->traits.has_credentials || x->backend.conn->has_login,
        .now_s = (int64_t)(zl_clock_read_ns(CLOCK_REALTIME_COARSE) / ZL_NS_PER_S), /* no system call */
        .delay_ms = (t->loop.now_ns - x->backend.sent_ns) / ZL_NS_PER_MS,
    };
    enum zl_cache_result result = zl_cache_judge(r, &circumstances, terms);
    if (result != ZL_CACHE_STORED)
        return result;
    if (x->cache->traits.forbids_storing)
        return ZL_CACHE_PRIVATE;
    return zl_cache_rule_find_workload(rule, x->record.backend_key) == 0 ? ZL_CACHE_REVISION : ZL_CACHE_STORED;
}

/* Copies lack the padding against BREACH (gzip.c), so there are none of responses that may differ between users. */
static bool may_compress(const struct zl_cache_use *use, const struct zl_response *r) {
    const struct zl_headers *h = &r->fields;
    for (const struct zl_header *field = h->headers; field < h->headers + h->count; field++)
        if (use->traits.has_credentials && ZL_FIELD_IS(field, "vary") &&
            !zl_str_eq_nocase(field->value, ZL_STR("accept-encoding")))
            return false;
    return zl_gzip_is_compressible(r);
}

/* Return an entry without a body, or NULL. Changes *result if the response must not be stored. */
static struct zl_cache_entry *make_entry(struct zl_thread *t, const struct zl_exchange *x, const struct zl_response *r,
                                         const struct zl_cache_terms *terms, enum zl_cache_result *result) {
    const struct zl_cache_use *use = x->cache;
    struct zl_text text = {.out = t->scratch, .capacity = ZL_SCRATCH_BYTES};
    struct zl_request request;
    if (!zl_cache_parse_request(use->request, &request) ||
        !zl_cache_write_variant(&r->fields, &request.fields, &text)) {
        *result = *result == ZL_CACHE_STORED ? ZL_CACHE_VARY : *result;
        text = (struct zl_text){.out = t->scratch, .capacity = ZL_SCRATCH_BYTES};
    }
    struct zl_str variant = zl_text_since(&text, 0);
    size_t sent_head_bytes = zl_cache_write_head(r, terms, zl_thread_date(t), &text);
    struct zl_str head = zl_text_since(&text, variant.len);
    zl_cache_write_tags(&r->fields, &text);
    struct zl_cache_entry *e = NULL;
    if (!text.is_cut && head.len <= HEAD_MAX_BYTES && r->fields.count <= FIELDS_MAX)
        e = zl_cache_entry_new(t->cache, ZL_CACHE_KIND_RESPONSE, &use->key, variant, head,
                               zl_text_since(&text, variant.len + head.len));
    if (e == NULL) {
        *result = ZL_CACHE_TOO_LARGE;
        return NULL;
    }
    e->has_credentials = use->traits.has_credentials;
    e->may_compress = may_compress(use, r);
    e->terms = *terms;
    e->requested_ns = x->backend.sent_ns;
    e->received_ns = t->loop.now_ns;
    e->sent_head_bytes = (uint32_t)sent_head_bytes;
    e->status = r->status;
    atomic_init(&e->last_purge, use->last_purge);
    return e;
}

/* Put use->entry into the table, unless it became invalid while it was fetched. */
static void store_entry(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_cache_use *use = x->cache;
    struct zl_cache_rule rule;
    if (zl_cache_find_rule(t, x, &rule) && zl_cache_is_usable(t, use->entry, &rule)) {
        const _Atomic bool *is_void = use->fetch != NULL ? &use->fetch->is_void : NULL;
        if (is_void == NULL || !atomic_load(is_void))
            zl_cache_insert(t->cache, use->entry, x->route.endpoint_slot);
        if (is_void != NULL && atomic_load(is_void)) /* another thread may have set it during the insertion */
            zl_cache_remove(t->cache, use->entry);
    }
    zl_cache_use_end_fetch(t, use, ZL_FETCH_OVER);
}

/* The response is not stored: release the requests that wait for it. That is remembered only if some did, or if it was
 * fetched for the cache alone; otherwise each private URL would take memory. */
static void give_up_storing(struct zl_thread *t, struct zl_exchange *x, enum zl_cache_result why, unsigned status) {
    struct zl_cache_use *use = x->cache;
    bool is_lasting = status < 500 && why != ZL_CACHE_REVISION;
    if (use->fetch != NULL && is_lasting && (x->is_background || zl_cache_has_waiters(use->fetch)))
        zl_cache_use_add_pass(t, x);
    zl_cache_use_end_fetch(t, use, ZL_FETCH_FAILED);
    x->record.cache = (uint8_t)why;
}

static void replace_entry(struct zl_thread *t, struct zl_cache_use *use, struct zl_cache_entry *e) {
    zl_cache_entry_release(t->cache, use->entry);
    use->entry = e;
}

/* The app has confirmed the expired entry (RFC 9111 §4.3.4). The result keeps the entry's workload: another revision
 * may have the same validators for other content. The client gets it even if it cannot be stored, with its cookies. */
static void renew_entry(struct zl_thread *t, struct zl_exchange *x, const struct zl_cache_rule *rule,
                        const struct zl_response *update) {
    struct zl_cache_use *use = x->cache;
    struct zl_cache_entry *old = zl_cache_entry_hold(use->entry), *e = NULL;
    struct zl_text text = {.out = (uint8_t *)t->exchanges->own_fields, .capacity = HEAD_MAX_BYTES};
    enum zl_cache_result result = ZL_CACHE_TOO_LARGE;
    struct zl_cache_terms terms = {0};
    struct zl_response r;
    if (zl_cache_parse_entry(old, &r))
        zl_cache_merge_heads(&r, update, &text);
    if (!text.is_cut && zl_response_parse(&r, text.out, text.len, ZL_METHOD_HEAD, &zl_cache_head_limits) > 0) {
        result = rule != NULL ? judge_response(t, x, rule, &r, &terms) : ZL_CACHE_REVISION;
        e = make_entry(t, x, &r, &terms, &result);
    }
    if (e != NULL) {
        e->workload = old->workload;
        e->body = old->body;
        atomic_fetch_add_explicit(&e->body->references, 1, memory_order_relaxed);
        /* The app may have new content for a purge, but the same validators. */
        atomic_store_explicit(&e->last_purge, atomic_load_explicit(&old->last_purge, memory_order_relaxed),
                              memory_order_relaxed);
        replace_entry(t, use, e);
    }
    if (result == ZL_CACHE_STORED && zl_cache_is_usable(t, old, rule))
        store_entry(t, x);
    else
        give_up_storing(t, x, result, r.status);
    if (result != ZL_CACHE_REVISION)
        zl_cache_remove(t->cache, old);
    zl_cache_entry_release(t->cache, old);
    zl_cache_use_answer(x, result == ZL_CACHE_STORED ? ZL_CACHE_REVALIDATED : result, NULL);
}

/* Prepare an entry for the body that follows. */
static enum zl_cache_result begin_fill(struct zl_thread *t, struct zl_exchange *x, const struct zl_cache_rule *rule,
                                       const struct zl_response *r, size_t rest_bytes) {
    struct zl_cache_use *use = x->cache;
    struct zl_cache_terms terms;
    enum zl_cache_result result = judge_response(t, x, rule, r, &terms);
    bool has_length = r->body == ZL_BODY_LENGTH || r->body == ZL_BODY_NONE;
    uint64_t length = r->body == ZL_BODY_LENGTH ? r->body_bytes : 0;
    if (result != ZL_CACHE_STORED)
        return result;
    if (x->request.method != ZL_METHOD_GET)
        return ZL_CACHE_METHOD;
    if (length > zl_cache_body_limit(t->cache) || t->pressure != ZL_PRESSURE_NONE)
        return ZL_CACHE_TOO_LARGE;
    struct zl_cache_entry *e = make_entry(t, x, r, &terms, &result);
    if (result == ZL_CACHE_STORED &&
        !zl_cache_resize_body(t->cache, e, has_length ? length : rest_bytes + GROWTH_MIN_BYTES))
        result = ZL_CACHE_TOO_LARGE;
    if (result != ZL_CACHE_STORED) {
        zl_cache_entry_release(t->cache, e);
        return result;
    }
    e->workload = zl_cache_rule_find_workload(rule, x->record.backend_key);
    if (use->entry != NULL && !zl_str_eq(use->entry->variant, e->variant)) /* else it answers until it is replaced */
        zl_cache_remove(t->cache, use->entry);
    replace_entry(t, use, e);
    use->step = ZL_CACHE_STEP_SENDING;
    use->is_filling = true;
    use->has_length = has_length;
    use->answer = (struct zl_cache_answer){r->status, 0, has_length ? length : SIZE_MAX};
    x->record.cache = ZL_CACHE_STORED;
    return ZL_CACHE_STORED;
}

/* The app has answered a client's own condition or range. If clients send only such requests, as browsers with a copy
 * and video players do, no entry would ever be made: so fetch the whole response if it can be stored. */
static void fetch_whole(struct zl_thread *t, struct zl_exchange *x, const struct zl_cache_rule *rule,
                        const struct zl_response *r) {
    struct zl_str head = x->cache->request;
    struct zl_response whole = *r;
    struct zl_cache_terms terms;
    struct zl_request request;
    whole.status = 200;
    if ((r->status == 304 || zl_cache_whole_bytes(r) <= zl_cache_body_limit(t->cache)) &&
        judge_response(t, x, rule, &whole, &terms) == ZL_CACHE_STORED &&
        zl_cache_is_within(&terms, terms.first_age_ms, 0) && zl_background_is_possible(t, x) &&
        zl_cache_parse_request(head, &request))
        zl_background_refresh(t, x, head, &request, NULL);
}

/* Is the expired entry still valid, and not older than its lifetime and `grace_s`? */
static bool can_use_expired(struct zl_thread *t, struct zl_exchange *x, uint32_t grace_s) {
    const struct zl_cache_use *use = x->cache;
    struct zl_cache_rule rule;
    return zl_cache_is_within(&use->entry->terms, zl_cache_entry_age_ms(use->entry, t->loop.now_ns), grace_s) &&
           zl_cache_find_rule(t, x, &rule) && zl_cache_is_usable(t, use->entry, &rule);
}

static bool try_expired(struct zl_thread *t, struct zl_exchange *x, uint32_t grace_s) {
    if (!can_use_expired(t, x, grace_s))
        return false;
    zl_cache_use_end_fetch(t, x->cache, ZL_FETCH_FAILED);
    zl_cache_use_answer(x, ZL_CACHE_OUTAGE, NULL);
    return true;
}

bool zl_cache_can_cover_outage(struct zl_thread *t, struct zl_exchange *x) {
    const struct zl_cache_use *use = x->cache;
    return use->step == ZL_CACHE_STEP_FORWARDED && use->entry != NULL && !x->is_background &&
           can_use_expired(t, x, use->entry->terms.outage_s);
}

bool zl_cache_cover_outage(struct zl_thread *t, struct zl_exchange *x) {
    return zl_cache_can_cover_outage(t, x) && try_expired(t, x, x->cache->entry->terms.outage_s);
}

static enum zl_cache_decision decide(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r,
                                     size_t rest_bytes) {
    struct zl_cache_use *use = x->cache;
    struct zl_cache_rule rule;
    bool has_rule = zl_cache_find_rule(t, x, &rule), is_get = x->request.method == ZL_METHOD_GET;
    if (use->entry != NULL && is_get && r->status == 304) {
        renew_entry(t, x, has_rule ? &rule : NULL, r);
        return ZL_CACHE_REPLACE;
    }
    if (use->entry != NULL && zl_cache_is_error(r->status) && try_expired(t, x, use->entry->terms.error_s))
        return ZL_CACHE_REPLACE;
    enum zl_cache_result result = has_rule ? begin_fill(t, x, &rule, r, rest_bytes) : ZL_CACHE_REVISION;
    if (result == ZL_CACHE_STORED)
        return ZL_CACHE_FILL;
    if (use->entry != NULL && is_get && r->status < 500 && result != ZL_CACHE_REVISION)
        zl_cache_remove(t->cache, use->entry);
    give_up_storing(t, x, result, r->status);
    if (has_rule && is_get && use->traits.is_conditional && !use->is_passing && (r->status == 206 || r->status == 304))
        fetch_whole(t, x, &rule, r);
    return ZL_CACHE_RELAY;
}

enum zl_cache_decision zl_cache_take_head(struct zl_thread *t, struct zl_exchange *x, const struct zl_response *r,
                                          size_t rest_bytes) {
    enum zl_cache_decision decision = ZL_CACHE_RELAY;
    if (x->cache->step == ZL_CACHE_STEP_CHANGING)
        invalidate_changed(t, &x->cache->key, r);
    else
        decision = decide(t, x, r, rest_bytes);
    if (decision == ZL_CACHE_RELAY && !x->is_background)
        zl_cache_use_end(t, x);
    return decision;
}

/* --- the body --- */

static void overflow(struct zl_thread *t, struct zl_exchange *x) {
    x->cache->is_overflowed = true;
    give_up_storing(t, x, ZL_CACHE_TOO_LARGE, 200);
}

size_t zl_cache_make_room(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_cache_use *use = x->cache;
    const struct zl_cache_body *body = use->entry->body;
    size_t limit = zl_cache_body_limit(t->cache);
    if (use->has_length)
        return ZL_RECEIVE_BYTES;
    if (!use->is_overflowed && body->capacity - body->len < GROWTH_MIN_BYTES) {
        size_t capacity = (2 * body->len < limit ? 2 * body->len : limit) + GROWTH_MIN_BYTES;
        if (body->len > limit || !zl_cache_resize_body(t->cache, use->entry, capacity))
            overflow(t, x);
    }
    if (use->is_overflowed) {
        if (use->answer.start < use->entry->body->len)
            return 0;
        use->entry->body->len = use->answer.start = 0;
        if (use->entry->body->capacity > ZL_RECEIVE_BYTES)
            zl_cache_resize_body(t->cache, use->entry, ZL_RECEIVE_BYTES);
    }
    return use->entry->body->capacity - use->entry->body->len;
}

bool zl_cache_append(struct zl_cache_use *use, struct zl_str bytes) {
    struct zl_cache_body *body = use->entry->body;
    if (bytes.len > body->capacity - body->len)
        return false;
    if (bytes.len > 0)
        memcpy(body->bytes + body->len, bytes.ptr, bytes.len);
    body->len += bytes.len;
    return true;
}

bool zl_cache_finish_fill(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_cache_use *use = x->cache;
    size_t bytes = use->entry->body->len;
    if (use->has_length && bytes != use->answer.end)
        return false;
    use->is_filling = false;
    use->answer.end = bytes;
    if (!use->is_overflowed && bytes > zl_cache_body_limit(t->cache))
        overflow(t, x);
    if (use->is_overflowed)
        return true;
    if (!use->has_length)
        zl_cache_resize_body(t->cache, use->entry, bytes);
    store_entry(t, x);
    if (!zl_phase_is_answered(x->phase))
        zl_cache_use_answer(x, ZL_CACHE_STORED, NULL);
    return true;
}
