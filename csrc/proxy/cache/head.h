/* SPDX-License-Identifier: Apache-2.0 */
/* Writes the heads that the cache stores and sends. Pure. */
#ifndef ZL_PROXY_CACHE_HEAD_H
#define ZL_PROXY_CACHE_HEAD_H

#include "proxy/cache/policy.h"
#include "proxy/cache/text.h"

/* For heads that the proxy has written itself, which have more fields than a peer may send. */
extern const struct zl_http_limits zl_cache_head_limits;

/* Write the head to store: without fields of the connection, Content-Length and Age, and with `date` if it has no Date.
 * Returns the length of its start that clients get; the lines that only the cache reads, and the empty line, follow. */
size_t zl_cache_write_head(const struct zl_response *r, const struct zl_cache_terms *terms, struct zl_str date,
                           struct zl_text *out);

/* Write the stored head with the fields of a 304 (RFC 9111 §3.2). */
void zl_cache_merge_heads(const struct zl_response *stored, const struct zl_response *update, struct zl_text *out);

/* Return whether the field is Cache-Groups (RFC 9875), Surrogate-Key or xkey, or ends with Cache-Tag or Cache-Tags. */
bool zl_cache_has_tags(const struct zl_header *field);

/* Write the tags of all such fields of a response, one per line. */
void zl_cache_write_tags(const struct zl_headers *h, struct zl_text *out);

/* Take the next string off a list of strings (RFC 9651 §3.1), without its quotes. Returns false at the end. */
bool zl_cache_next_group(struct zl_str *rest, struct zl_str *group);

/* Write the head for a client, from the start of a stored head. body_bytes SIZE_MAX: the length is not known yet.
 * age_s < 0: without Age. */
void zl_cache_write_answer(struct zl_str head, struct zl_cache_answer answer, size_t body_bytes, int64_t age_s,
                           struct zl_text *out);

/* Write the request, which starts at `start`, with the validators of `stored` in place of the client's conditions.
 * `stored` may be NULL. */
void zl_cache_write_fetch(const uint8_t *start, const struct zl_request *r, const struct zl_response *stored,
                          struct zl_text *out);

/* Return the line with Cache-Status (RFC 9211). */
struct zl_str zl_cache_status_line(enum zl_cache_result result);

#endif
