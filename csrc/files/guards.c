/* SPDX-License-Identifier: Apache-2.0 */
/* All names of a file are starts of its longest one, so a path is compared once. */
#include "files/guards.h"

#include "files/fields.h"
#include "http/token.h"

enum verdict { OPEN, NEEDS_LOGIN, CLOSED }; /* the stricter, the higher */

/* Return whether find_named or choose_coding (site.c) add this ending to a name. */
static bool is_optional_ending(const char *ending) {
    if (strncmp(ending, ".html", 5) == 0)
        ending += 5;
    return ending[0] == '\0' || strcmp(ending, ".gz") == 0 || strcmp(ending, ".br") == 0;
}

static bool matches(const char *name, uint8_t kind, const char *path, size_t len) {
    return strncmp(name, path, len) == 0 &&
           (len == 0 || kind == 'h' || name[len] == '/' || is_optional_ending(name + len));
}

static enum verdict verdict_of(uint8_t kind) {
    return kind == 'o' || kind == 'e' ? OPEN : kind == 'l' ? NEEDS_LOGIN : CLOSED;
}

bool zl_guards_admit(struct zl_str guards, const char *asked, const char *file) {
    char path[ZL_FILE_NAME_MAX_BYTES];
    enum verdict verdict = OPEN;
    size_t longest = 0;
    bool has_login = asked != NULL;
    for (struct zl_str guard; zl_str_next_token(&guards, &guard);) {
        if (guard.len == 0 || !zl_files_decode_dot_name(zl_str_of(guard.ptr + 1, guard.len - 1), path))
            continue; /* no file that is served has such a name */
        uint8_t kind = guard.ptr[0];
        size_t len = strlen(path);
        if (kind == 'e' && has_login && matches(asked, kind, path, len))
            has_login = false;
        if (matches(file, kind, path, len) && (len > longest || (len == longest && verdict_of(kind) > verdict))) {
            longest = len;
            verdict = verdict_of(kind);
        }
    }
    return verdict == OPEN || (verdict == NEEDS_LOGIN && has_login);
}
