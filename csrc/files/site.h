/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the file that answers a request, and writes the head of the response. docs/static-sites.md has the rules. */
#ifndef ZL_FILES_SITE_H
#define ZL_FILES_SITE_H

#include "files/etag.h"
#include "files/rules.h"
#include "http/request.h"

#define ZL_SITE_IMMUTABLE_MAX  64
#define ZL_SITE_HEAD_MAX_BYTES (ZL_TARGET_MAX_BYTES + 3 * ZL_RULES_FIELDS_BYTES) /* a redirect repeats the query */

/* All texts are borrowed for as long as the site is served. */
struct zl_site {
    int root_fd;
    int former_fd;        /* folder with the hashed files of former revisions; -1: none */
    const char *fallback; /* name of the page for unknown paths; NULL: none */
    struct zl_str rules;  /* see rules.h */
    const char *immutable[ZL_SITE_IMMUTABLE_MAX];
    size_t immutable_count;
    bool is_changing; /* files may change without a deploy, so the proxy must ask for each request */
    struct zl_etags etags;
};

struct zl_site_answer {
    int fd;              /* the caller owns it; -1: no file follows the head */
    uint64_t start, end; /* the bytes of the file to send */
    bool ends_connection;
    size_t head_bytes;
    char head[ZL_SITE_HEAD_MAX_BYTES];
};

/* Map the site's rules into memory for good, if it has any. Returns 0, or errno. */
int zl_site_load_rules(struct zl_site *site);

/* Return whether the site has a readable file with this name. */
bool zl_site_has_file(const struct zl_site *site, const char *name);

/* Answer a request. Blocks on the disk. Threads may call it at the same time. */
void zl_site_answer(struct zl_site *site, const struct zl_request *r, struct zl_site_answer *answer);

/* Answer what zl_request_parse has refused with `error`. */
void zl_site_refuse(int error, struct zl_site_answer *answer);

#endif
