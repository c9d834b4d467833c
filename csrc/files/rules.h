/* SPDX-License-Identifier: Apache-2.0 */
/* The redirects, rewrites and headers of a site. Pure.
 *
 * zlayer/cli/ship/static/site_rules_core.py writes them to ZL_RULES_FILE in the site's image. Each line has a kind, a
 * pattern and a value, separated by tabs. Lines of other kinds, and invalid ones, are skipped.
 *
 *   301, 302, 303, 307, 308   redirect to the value, unless a file has the name. With '!' after the status: also then
 *   200, 404                  the same, but the file that the value names answers with this status
 *   h                         the value is a header line for the response
 *   d                         the image has only published files, so names with a dot are served; only in line 1
 *
 * A pattern is a name as zl_files_decode_name writes it. Byte 1 stands for a segment, and byte 2 for any text, after
 * which only plain text may follow. In a value, byte 1 and a digit stand for what the wildcard with this index matched.
 */
#ifndef ZL_FILES_RULES_H
#define ZL_FILES_RULES_H

#include "base/str.h"

#define ZL_RULES_FILE         ".zlayer-rules"
#define ZL_RULES_TARGET_BYTES 8192
#define ZL_RULES_FIELDS_BYTES 8192

struct zl_rules_target {
    unsigned status; /* 414: the target is too long */
    size_t len;
    char text[ZL_RULES_TARGET_BYTES]; /* a path or URL, encoded */
};

/* Find the first redirect or rewrite for a name. Returns false if there is none. */
bool zl_rules_find_target(struct zl_str rules, const char *name, bool only_forced, struct zl_rules_target *target);

/* The strings borrow from the rules; of several values, the last one counts. */
struct zl_rules_fields {
    struct zl_str type, coding, cache_control; /* empty: no rule sets the field */
    size_t len;
    char lines[ZL_RULES_FIELDS_BYTES]; /* all other fields that fit, each with CRLF */
};

/* Collect the headers of all rules for a name. A guarded page gets none that lets a cache store it. */
void zl_rules_find_fields(struct zl_str rules, const char *name, bool is_guarded, struct zl_rules_fields *fields);

/* Return whether files whose names start with a dot are served. */
bool zl_rules_serve_dot_names(struct zl_str rules);

#endif
