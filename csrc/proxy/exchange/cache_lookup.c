/* SPDX-License-Identifier: Apache-2.0 */
/* The lookup reads the head that was written for the backend, after an auth service has added its fields. So the key
 * and the variant are made of exactly what the app sees.
 *
 * Requests for a key that is being fetched wait for that response and are then looked up again. */
#include "proxy/exchange/cache_steps.h"

#include "base/clock.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/routing/affinity.h"
#include "zl/err.h"

#define WAIT_NS       (5 * ZL_NS_PER_S)
#define WAITS_MAX     2    /* the first response shows which variants there are; then each has its own fetch */
#define CONTEXT_BYTES 1024 /* for forwarding fields, beside the path and the hosts */
#define LOOKUPS_MAX   (2 * ZL_CACHE_VARIANTS_MAX)

static bool is_lookup_possible(const struct zl_exchange *x, const struct zl_request *r) {
    bool has_body = !x->request.body.is_done || x->request.body.bytes > 0 || r->body == ZL_BODY_CHUNKED;
    /* After a login by NTLM, the app knows the user of requests that have no credentials. */
    bool has_login = x->request.is_login || x->client.logins->idle != NULL;
    return !has_body && !has_login && r->signed_path.len == 0 && !x->request.needs_upgrade &&
           zl_headers_find(&r->fields, ZL_HEADER_UPGRADE) == NULL;
}

static bool has_client_credentials(const struct zl_request *r) {
    return (r->fields.known & ZL_HEADER_BIT(ZL_HEADER_AUTHORIZATION)) != 0 || zl_sticky_has_other_cookies(&r->fields);
}

/* The proxy compresses: one entry with the plain body then serves all clients. */
static void ask_for_plain_body(struct zl_headers *h) {
    for (uint32_t i = 0; i < h->count; i++)
        if (ZL_FIELD_IS(&h->headers[i], "accept-encoding"))
            zl_headers_remove(h, i);
}

static bool add_state(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r, struct zl_str query,
                      const struct zl_cache_rule *rule) {
    size_t url_bytes = r->authority.len + r->path.len + (query.ptr != NULL) + query.len;
    if (url_bytes > ZL_CACHE_URL_MAX_BYTES)
        return false;
    struct zl_cache_use *use = zl_cache_use_new(t, x, url_bytes + r->path.len + 2 * r->authority.len + CONTEXT_BYTES);
    if (use == NULL)
        return false;
    struct zl_text url = {.out = use->text, .capacity = url_bytes};
    zl_text_put(&url, r->authority);
    zl_text_put(&url, r->path);
    zl_text_put(&url, zl_str_of("?", query.ptr != NULL));
    zl_text_put(&url, query);
    use->key = (struct zl_cache_key){
        .endpoint = x->record.endpoint_key, .generation = rule->settings.generation, .url = zl_text_since(&url, 0)};
    zl_cache_hash(t->cache, &use->key);
    return true;
}

void zl_cache_begin(struct zl_thread *t, struct zl_exchange *x, struct zl_request *r,
                    const struct zl_snapshot_endpoint *endpoint) {
    struct zl_cache_rule rule;
    if (!zl_cache_rule_read(&t->routing->snapshot, endpoint, &rule))
        return;
    bool is_read = r->method_id == ZL_METHOD_GET || r->method_id == ZL_METHOD_HEAD;
    x->record.cache = is_read ? ZL_CACHE_BYPASS : ZL_CACHE_METHOD;
    if (r->path.len == 0 || r->method_id == ZL_METHOD_OPTIONS || r->method_id == ZL_METHOD_TRACE)
        return;
    struct zl_str query = r->query;
    if (rule.ignored_parameters.len > 0)
        query = zl_cache_filter_query(query, rule.ignored_parameters, t->scratch);
    if (!is_read) {
        struct zl_str none = {0}; /* without its query, a URL that is too long for an entry may still purge tags */
        if (add_state(t, x, r, query, &rule) || add_state(t, x, r, none, &rule))
            x->cache->step = ZL_CACHE_STEP_CHANGING;
        return;
    }
    struct zl_cache_defaults defaults = zl_cache_rule_find_defaults(&t->routing->snapshot, &rule, r->path);
    if (defaults.is_off || !is_lookup_possible(x, r) || !add_state(t, x, r, query, &rule))
        return;
    x->cache->defaults = defaults;
    x->cache->traits.has_credentials = (rule.record->flags & ZL_RULE_GUARDED) != 0 || has_client_credentials(r);
    x->record.cache = ZL_CACHE_NONE; /* an auth service may still refuse the request */
    r->query = query;
    if (x->response.may_gzip)
        ask_for_plain_body(&r->fields);
}

/* Complete the key and the traits. Returns false if the request bypasses the cache. */
static bool read_request(struct zl_cache_use *use, const struct zl_request *r) {
    struct zl_text context = {.out = use->text + use->key.url.len,
                              .capacity = use->capacity - sizeof *use - use->key.url.len};
    bool had_credentials = use->traits.has_credentials;
    use->traits = zl_cache_read_request(r, &context);
    use->traits.has_credentials = use->traits.has_credentials || had_credentials;
    use->key.context = zl_text_since(&context, 0);
    return !use->traits.bypasses;
}

/* Replace the client's conditions by the validators of the expired entry. The start of the head stays in its place. */
static bool ask_if_changed(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r) {
    struct zl_pending *buffer = &x->request.buffer, changed = {0};
    struct zl_text text = {.out = t->scratch, .capacity = ZL_SCRATCH_BYTES};
    struct zl_response stored;
    if (!zl_cache_parse_entry(x->cache->entry, &stored))
        return false;
    zl_cache_write_fetch(buffer->base, r, &stored, &text);
    if (text.is_cut || zl_pending_append(&changed, &t->blocks, text.out, text.len) != ZL_OK)
        return false;
    changed.at = buffer->at;
    changed.len -= buffer->at;
    zl_pending_drop(buffer, &t->blocks);
    *buffer = changed;
    return true;
}

static void forward_miss(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r) {
    struct zl_cache_use *use = x->cache;
    use->step = ZL_CACHE_STEP_FORWARDED;
    x->record.cache = ZL_CACHE_FAILED; /* until a response arrives */
    if (!zl_cache_use_keep_request(t, use, zl_pending_str(&x->request.buffer)) ||
        (use->entry != NULL && r->method_id == ZL_METHOD_GET && !ask_if_changed(t, x, r)))
        zl_cache_use_end(t, x);
}

static void start_waiting(struct zl_thread *t, struct zl_cache_use *use) {
    struct zl_list *waiting = &t->exchanges->cache_waiting, *before = waiting->prev;
    if (use->wait_count++ == 0)
        use->until_ns = t->loop.now_ns + WAIT_NS;
    while (before != waiting && ZL_CONTAINER_OF(before, struct zl_cache_use, node)->until_ns > use->until_ns)
        before = before->prev;
    zl_list_insert_between(&use->node, before, before->next);
    use->step = ZL_CACHE_STEP_WAITING;
    zl_cache_entry_release(t->cache, use->entry);
    use->entry = NULL;
}

void zl_cache_stop_waiting(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_cache_use *use = x->cache;
    if (atomic_load_explicit(&use->fetch->state, memory_order_acquire) != ZL_FETCH_OVER)
        use->wait_count = WAITS_MAX;
    zl_cache_entry_release(t->cache, use->fetch);
    use->fetch = NULL;
    use->step = ZL_CACHE_STEP_NEW;
    zl_list_remove(&use->node);
}

/* Answer with use->entry if its age allows that. */
static bool try_answer(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r) {
    struct zl_cache_entry *e = x->cache->entry;
    uint64_t age_ms = zl_cache_entry_age_ms(e, t->loop.now_ns);
    bool is_fresh = zl_cache_is_within(&e->terms, age_ms, 0);
    if (!is_fresh) {
        if (!zl_cache_is_within(&e->terms, age_ms, e->terms.refresh_s) || !zl_background_is_possible(t, x))
            return false;
        if (r->method_id == ZL_METHOD_GET && !x->cache->traits.forbids_storing)
            zl_background_refresh(t, x, zl_pending_str(&x->request.buffer), r, e);
    }
    zl_cache_use_answer(x, is_fresh ? ZL_CACHE_HIT : ZL_CACHE_STALE, r);
    zl_exchange_drop_request(t, x);
    return true;
}

static enum zl_cache_role join_fetch(struct zl_thread *t, struct zl_cache_use *use, const struct zl_request *r,
                                     const struct zl_cache_query *query) {
    const struct zl_cache_entry *e = use->entry;
    /* If the last response was expired on arrival, the next one is of no use to other requests either. */
    bool is_shareable = e == NULL || zl_cache_is_within(&e->terms, e->terms.first_age_ms, 0);
    bool may_wait = is_shareable && use->wait_count < WAITS_MAX;
    bool may_lead = is_shareable && r->method_id == ZL_METHOD_GET && !use->traits.forbids_storing &&
                    (e != NULL || !use->traits.is_conditional);
    return zl_cache_join(t->cache, query, e, may_wait ? t->index : ZL_CACHE_NO_THREAD, may_lead, &use->fetch);
}

void zl_cache_look_up(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_cache_use *use = x->cache;
    struct zl_cache_rule rule;
    struct zl_request r;
    if (!zl_cache_find_rule(t, x, &rule) || !zl_cache_parse_request(zl_pending_str(&x->request.buffer), &r) ||
        !read_request(use, &r)) {
        x->record.cache = ZL_CACHE_BYPASS;
        zl_cache_use_end(t, x);
        return;
    }
    const struct zl_cache_query query = {use->key, &r.fields, use->traits.has_credentials, t->loop.now_ns};
    enum zl_cache_role role = ZL_CACHE_ROLE_RETRY;
    use->last_purge = rule.settings.last_purge;
    for (uint32_t i = 0; i < LOOKUPS_MAX && role == ZL_CACHE_ROLE_RETRY; i++) {
        use->entry = zl_cache_find(t->cache, &query);
        if (use->entry != NULL && !zl_cache_is_usable(t, use->entry, &rule))
            zl_cache_remove(t->cache, use->entry);
        else if (use->entry != NULL && try_answer(t, x, &r))
            return;
        else
            role = join_fetch(t, use, &r, &query);
        if (role == ZL_CACHE_ROLE_RETRY) {
            zl_cache_entry_release(t->cache, use->entry);
            use->entry = NULL;
        }
    }
    use->is_passing = role == ZL_CACHE_ROLE_PASS;
    if (role == ZL_CACHE_ROLE_WAIT)
        start_waiting(t, use);
    else
        forward_miss(t, x, &r);
}
