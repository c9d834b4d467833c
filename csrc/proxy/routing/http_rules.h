/* SPDX-License-Identifier: Apache-2.0 */
/* Applies the HTTP rules of an endpoint (zl/snapshot.h). Pure: the caller sends the replies. */
#ifndef ZL_PROXY_HTTP_RULES_H
#define ZL_PROXY_HTTP_RULES_H

#include "http/response.h"
#include "proxy/formats/snapshot.h"
#include "proxy/routing/sign_in.h"

/* Return the first rule of an endpoint or host, or NULL if it has none. */
static inline const struct zl_snapshot_http_rule *zl_http_rules_first(const struct zl_snapshot *s, uint32_t flags) {
    return flags >> ZL_HTTP_RULES_SHIFT == 0 ? NULL : &s->http_rules[(flags >> ZL_HTTP_RULES_SHIFT) - 1];
}

/* Return whether rules may change responses, or replies of the proxy itself. */
static inline bool zl_http_rules_concern_responses(const struct zl_snapshot_http_rule *first) {
    while (first->kind == ZL_RULE_REQUEST_FIELD || first->kind == ZL_RULE_ADD_PREFIX)
        first++;
    return first->kind < ZL_RULE_HIDE_COOKIES;
}

/* Return the rule that refuses this request before the endpoint's limits count it, or NULL. `first` is from
 * zl_http_rules_first. */
const struct zl_snapshot_http_rule *zl_http_rules_find_refusal(const struct zl_snapshot *s,
                                                               const struct zl_snapshot_http_rule *first,
                                                               const struct zl_request *r,
                                                               const struct zl_address *client);

/* Return the rule that answers this request instead of the backend, or NULL. ZL_RULE_LOGIN and
 * ZL_RULE_FORWARD_AUTH: the request needs a login, which the caller checks. */
const struct zl_snapshot_http_rule *zl_http_rules_find_reply(const struct zl_snapshot *s,
                                                             const struct zl_snapshot_http_rule *first,
                                                             const struct zl_request *r,
                                                             const struct zl_address *client);

/* Remove from a head the fields that rules of a request or response replace, and write the lines that they add. Returns
 * the length of these lines; rules whose line does not fit are ignored. */
size_t zl_http_rules_change_request(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first,
                                    struct zl_headers *h, char *out, size_t capacity);
size_t zl_http_rules_change_response(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first,
                                     struct zl_headers *h, char *out, size_t capacity);

/* Remove the cookies that the backend must not get. Writes the line with the others, and returns its length. Cookies
 * that do not fit are left out. */
size_t zl_http_rules_hide_cookies(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first,
                                  struct zl_headers *h, char *out, size_t capacity);

/* Return whether the value of a Cookie field may contain a cookie of `auth: {oidc: …}` or `sticky`. Browsers send these
 * cookies to all paths and ports of a host, which may belong to other deployments. */
bool zl_http_rules_has_session(struct zl_str cookies);

/* As zl_http_rules_hide_cookies, for these cookies and without a rule. */
size_t zl_http_rules_hide_sessions(struct zl_headers *h, char *out, size_t capacity);

/* Write the line with the other cookies of one Cookie field, and return its length. */
size_t zl_http_rules_write_other_cookies(struct zl_str cookies, char *out, size_t capacity);

/* Return whether the auth service of these rules is zlayer's own sign-in process. */
bool zl_http_rules_use_gate(const struct zl_snapshot_http_rule *first);

/* Return whether pages of other origins may send requests with cookies. */
bool zl_http_rules_allow_credentials(const struct zl_snapshot_http_rule *first);

/* Return the place in ZL_RULE_CORS, from 1 on, of the origin that sends this request; 0: its pages may not read the
 * response. *matched: the origin if that place has a pattern, else empty. The caller then writes
 * Access-Control-Allow-Origin. */
uint16_t zl_http_rules_match_origin(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first,
                                    const struct zl_request *r, struct zl_str *matched);

/* Write the header lines that let pages of the origin at this place read a response, or nothing if the endpoint has no
 * CORS rule. Returns their length. Removes the fields that they replace from `h`, which may be NULL. */
#define ZL_CORS_FIELDS_BYTES (ZL_SNAPSHOT_MAX_ORIGIN_BYTES + 128u)
size_t zl_http_rules_write_cors(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first, uint16_t place,
                                struct zl_headers *h, char out[ZL_CORS_FIELDS_BYTES]);

/* Return the user and password of HTTP Basic, in Base64; empty: the request has no or another kind of login. */
struct zl_str zl_http_rules_basic_credentials(const struct zl_request *r);

/* Return whether the request has the credentials of one of the rule's logins. */
bool zl_http_rules_know_login(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule,
                              const struct zl_request *r);

/* Return the rule that asks an auth service, or NULL; the slot of that service's endpoint; and the names of the header
 * fields that are copied from its response, one per line. */
const struct zl_snapshot_http_rule *zl_http_rules_find_auth(const struct zl_snapshot_http_rule *first);
uint32_t zl_http_rules_auth_slot(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule);
struct zl_str zl_http_rules_auth_names(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule);

/* Return where browsers sign in after the auth service's 401; ptr NULL: the rule has no such address. */
struct zl_str zl_http_rules_sign_in_address(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule);

/* Write the address, which is not empty, with the requested page in place of its '*'. `question`: the fields that the
 * auth service got. Returns the length; 0: the client is no browser that asks for a page, or the URL is too long. */
size_t zl_http_rules_write_sign_in(struct zl_str address, const struct zl_headers *question, char *out,
                                   size_t capacity);

/* Find the person who sends the request, if the endpoint has a rule for signed-in people. user->bytes is 0 if the auth
 * service must be asked. */
void zl_http_rules_find_user(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first,
                             const struct zl_request *r, uint64_t now_s, struct zl_sign_in_keys *keys,
                             struct zl_sign_in_user *user);

/* Write the header lines that the auth service would add for this user. Returns their length; 0 if they do not fit. */
size_t zl_http_rules_write_user(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first,
                                const struct zl_sign_in_user *user, char *out, size_t capacity);

/* Return the rule with the page for replies of the proxy with this status, or NULL. */
const struct zl_snapshot_http_rule *zl_http_rules_find_page(const struct zl_snapshot_http_rule *first, uint16_t status);

/* Return whether what the rules or an auth service do with a request may depend on its path. */
bool zl_http_rules_concern_paths(const struct zl_snapshot_http_rule *first);

/* Return whether responses are compressed. */
bool zl_http_rules_compress(const struct zl_snapshot_http_rule *first);

/* Return what is added before the path of requests; len 0: nothing. */
struct zl_str zl_http_rules_added_prefix(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first);

/* Write the URL to which the rule redirects this request. `scheme` ("http" or "https") and `port` are those of URLs on
 * this host; 0: the default port. Returns the length, or 0 if the URL is longer than `capacity`. */
size_t zl_http_rules_write_location(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule,
                                    const struct zl_request *r, struct zl_str scheme, uint16_t port, char *out,
                                    size_t capacity);

/* Do requests get Connection: close? zl_http_rules_change_request leaves that line to the caller. */
bool zl_http_rules_close_connection(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first);

#endif
