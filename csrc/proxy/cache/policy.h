/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether a response may be stored, and how long it answers (RFC 9111, 5861 and 9213). Pure. The rules are
 * stricter than the RFC, because a leaked page is worse than a miss: docs/cache.md lists them. */
#ifndef ZL_PROXY_CACHE_POLICY_H
#define ZL_PROXY_CACHE_POLICY_H

#include "http/response.h"
#include "zl/counters.h"

/* What the endpoint's `paths` say about a request. */
struct zl_cache_defaults {
    uint32_t lifetime_s; /* for status 200 without a lifetime; 0: none */
    bool is_public;      /* requests with credentials store and use such responses, and public ones */
    bool is_off;         /* the request bypasses the cache */
};

/* What is known of a response beside its head. */
struct zl_cache_circumstances {
    struct zl_cache_defaults defaults;
    uint32_t stale_s;     /* the endpoint's `stale` */
    bool has_credentials; /* of the request */
    int64_t now_s;        /* Unix seconds */
    uint64_t delay_ms;    /* between the request and the response */
};

/* How long a stored response answers, and whom. The last three times count from the end of the lifetime. */
struct zl_cache_terms {
    uint64_t first_age_ms; /* age on arrival (RFC 9111 §4.2.3) */
    uint32_t lifetime_s;
    uint32_t refresh_s;    /* a stale entry answers this long during a background refresh */
    uint32_t error_s;      /* a stale entry replaces the app's 5xx this long */
    uint32_t outage_s;     /* a stale entry replaces the proxy's own 502, 503 or 504 this long */
    bool is_public;        /* also answers requests with credentials */
    bool is_immutable;     /* outlives its revision */
    bool has_own_lifetime; /* clients do not see the lifetime, so the response's age would mislead them */
};

/* Return ZL_CACHE_STORED and set *terms, or return why the response must not be stored. Does not check Vary. */
enum zl_cache_result zl_cache_judge(const struct zl_response *r, const struct zl_cache_circumstances *c,
                                    struct zl_cache_terms *terms);

/* Return whether a response of this age is within its lifetime, extended by `grace_s`. */
static inline bool zl_cache_is_within(const struct zl_cache_terms *terms, uint64_t age_ms, uint32_t grace_s) {
    return age_ms < ((uint64_t)terms->lifetime_s + grace_s) * 1000;
}

/* Return whether stale-if-error applies to this status (RFC 5861 §4). */
static inline bool zl_cache_is_error(unsigned status) { return status == 500 || (status >= 502 && status <= 504); }

/* How a stored response answers a request. */
struct zl_cache_answer {
    uint16_t status;   /* 206, 304, 416, or that of the stored response */
    size_t start, end; /* the part of the body */
};

/* Apply the request's conditions and Range (RFC 9111 §4.3.2, RFC 9110 §14.2). Several ranges get the whole body. */
struct zl_cache_answer zl_cache_choose_answer(const struct zl_response *stored, size_t body_bytes,
                                              const struct zl_request *r);

/* Return the length of the whole body that a 206 is a part of; SIZE_MAX: unknown. */
size_t zl_cache_whole_bytes(const struct zl_response *partial);

#endif
