/* SPDX-License-Identifier: Apache-2.0 */
/* Errors have no lifetime and no validator, so the proxy stores none: during an update, the other revision may have the
 * file. */
#include "files/site.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <linux/openat2.h>
#include <stdarg.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/assert.h"
#include "files/fields.h"
#include "files/guards.h"
#include "files/media_type.h"
#include "zl/err.h"

#define YEAR_S          "31536000"
#define NOT_FOUND_DEPTH 8   /* the deepest folder level whose own 404.html is used */
#define OPEN_TRIES      100 /* openat2 fails with EAGAIN if any file on the machine is renamed while it resolves `..` */

struct file {
    int fd;
    int folder_fd;
    struct stat status;
    char name[PATH_MAX];
};

/* The state of one request. */
struct search {
    struct zl_site *site;
    const struct zl_request *request;
    struct zl_site_answer *answer;
    const char *name;     /* in the request; NULL: no file can have it */
    struct zl_str guards; /* see guards.h */
    struct file file;
    struct zl_rules_fields fields;
    struct zl_rules_target target;
    int error; /* errno of a file that may exist, but could not be opened; 0: none */
    bool is_immutable;
    bool depends_on_accept;
};

/* --- files --- */

/* Open the regular file `name` + `suffix`. No link leads out of the folder. Returns 0, or errno. */
static int open_file(struct file *file, int folder_fd, const char *name, const char *suffix) {
    struct open_how how = {.flags = O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY,
                           .resolve = RESOLVE_BENEATH | RESOLVE_NO_MAGICLINKS};
    if ((size_t)snprintf(file->name, sizeof file->name, "%s%s", name, suffix) >= sizeof file->name)
        return ENAMETOOLONG;
    int tries = 0;
    do
        file->fd = (int)syscall(__NR_openat2, folder_fd, file->name, &how, sizeof how);
    while (file->fd == -1 && errno == EAGAIN && ++tries < OPEN_TRIES);
    if (file->fd == -1)
        return errno;
    file->folder_fd = folder_fd;
    if (fstat(file->fd, &file->status) == 0 && S_ISREG(file->status.st_mode))
        return 0;
    close(file->fd);
    return ENOENT;
}

/* As open_file. A file whose rules the request has not passed counts as missing. */
static int open_admitted(const struct search *s, struct file *file, int folder_fd, const char *name,
                         const char *suffix) {
    int error = open_file(file, folder_fd, name, suffix);
    if (error != 0 || zl_guards_admit(s->guards, s->name, file->name))
        return error;
    close(file->fd);
    return ENOENT;
}

static bool find(struct search *s, int folder_fd, const char *name, const char *suffix) {
    int error = open_admitted(s, &s->file, folder_fd, name, suffix);
    bool is_missing = error == ENOENT || error == ENOTDIR || error == ENAMETOOLONG || error == EXDEV ||
                      error == ELOOP || error == ENXIO;
    if (error != 0 && !is_missing)
        s->error = error;
    return error == 0;
}

bool zl_site_has_file(const struct zl_site *site, const char *name) {
    struct file file;
    if (open_file(&file, site->root_fd, name, "") != 0)
        return false;
    close(file.fd);
    return true;
}

int zl_site_load_rules(struct zl_site *site) {
    struct file file;
    site->rules = ZL_STR("");
    if (site->is_changing || open_file(&file, site->root_fd, ZL_RULES_FILE, "") != 0)
        return 0;
    size_t len = (size_t)file.status.st_size;
    void *text = len > 0 ? mmap(NULL, len, PROT_READ, MAP_PRIVATE, file.fd, 0) : NULL;
    int error = text == MAP_FAILED ? errno : 0;
    if (text != NULL && error == 0)
        site->rules = zl_str_of(text, len);
    close(file.fd);
    return error;
}

/* Return false if no served file can have the path. The sources of the rules may contain passwords. */
static bool decode_name(const struct zl_site *site, struct zl_str path, char name[ZL_FILE_NAME_MAX_BYTES]) {
    bool is_valid =
        (zl_rules_serve_dot_names(site->rules) ? zl_files_decode_dot_name : zl_files_decode_name)(path, name);
    return is_valid && strcmp(name, ZL_RULES_FILE) != 0 && strcmp(name, "_headers") != 0 &&
           strcmp(name, "_redirects") != 0;
}

static bool is_immutable(const struct zl_site *site, const char *name) {
    for (size_t i = 0; i < site->immutable_count; i++)
        if (zl_files_is_below(name, site->immutable[i]))
            return true;
    return false;
}

/* --- heads --- */

__attribute__((format(printf, 2, 3))) static void put(struct zl_site_answer *answer, const char *format, ...) {
    size_t room = sizeof answer->head - answer->head_bytes;
    va_list values;
    va_start(values, format);
    int len = vsnprintf(answer->head + answer->head_bytes, room, format, values);
    va_end(values);
    ZL_ASSERT((size_t)len, <, room);
    answer->head_bytes += (size_t)len;
}

static const char *reason_of(unsigned status) {
    static const struct {
        unsigned status;
        const char *reason;
    } REASONS[] = {
        {200, "OK"},
        {206, "Partial Content"},
        {301, "Moved Permanently"},
        {302, "Found"},
        {303, "See Other"},
        {307, "Temporary Redirect"},
        {308, "Permanent Redirect"},
        {304, "Not Modified"},
        {400, "Bad Request"},
        {403, "Forbidden"},
        {404, "Not Found"},
        {405, "Method Not Allowed"},
        {412, "Precondition Failed"},
        {414, "URI Too Long"},
        {416, "Range Not Satisfiable"},
        {431, "Request Header Fields Too Large"},
    };
    for (size_t i = 0; i < sizeof REASONS / sizeof *REASONS; i++)
        if (REASONS[i].status == status)
            return REASONS[i].reason;
    return "Internal Server Error";
}

static void begin_head(struct zl_site_answer *answer, unsigned status) {
    answer->fd = -1;
    answer->start = answer->end = answer->head_bytes = 0;
    put(answer, "HTTP/1.1 %u %s\r\n%s", status, reason_of(status),
        answer->ends_connection ? "Connection: close\r\n" : "");
}

static void end_with_reason(struct zl_site_answer *answer, unsigned status, bool has_body) {
    put(answer, "Content-Type: text/plain\r\nCache-Control: no-cache\r\nContent-Length: %zu\r\n\r\n",
        strlen(reason_of(status)) + 1);
    if (has_body)
        put(answer, "%s\n", reason_of(status));
}

static void answer_plainly(struct search *s, unsigned status) {
    begin_head(s->answer, status);
    if (status == 405)
        put(s->answer, "Allow: GET, HEAD\r\n");
    if (status == 416)
        put(s->answer, "Content-Range: bytes */%jd\r\n", (intmax_t)s->file.status.st_size);
    if (s->depends_on_accept)
        put(s->answer, "Vary: Accept\r\n");
    end_with_reason(s->answer, status, s->request->method_id != ZL_METHOD_HEAD);
}

/* The log gets the path as it was sent, which has no control characters. */
static void answer_failure(struct search *s, int error) {
    char text[128];
    dprintf(STDERR_FILENO, "cannot read %.*s: %s\n", (int)s->request->path.len, s->request->path.ptr,
            strerror_r(error, text, sizeof text));
    answer_plainly(s, error == EACCES ? 403 : 500);
}

static bool is_guarded(const struct search *s) {
    return zl_headers_find_name(&s->request->fields, ZL_STR("zlayer-guarded")) != NULL;
}

/* Behind a login, shared caches must ask for each request. `private` would also keep the file out of zlayer's cache. */
static void put_lifetimes(struct search *s) {
    const char *lasting =
        is_guarded(s) ? "max-age=" YEAR_S ", s-maxage=0, immutable" : "public, max-age=" YEAR_S ", immutable";
    struct zl_str own = s->fields.cache_control;
    if (own.len > 0)
        put(s->answer, "Cache-Control: %.*s\r\n", (int)own.len, own.ptr);
    else
        put(s->answer, "Cache-Control: %s\r\n", s->is_immutable ? lasting : "no-cache");
    if (!s->site->is_changing)
        put(s->answer, "Zlayer-Cache-Control: max-age=" YEAR_S "\r\n");
}

/* End the head of a redirect whose Location has been begun. */
static void end_redirect(struct search *s, bool keeps_query, struct zl_str fragment) {
    struct zl_str query = s->request->query;
    if (query.ptr != NULL && keeps_query)
        put(s->answer, "?%.*s", (int)query.len, query.ptr);
    put(s->answer, "%.*s\r\n", (int)fragment.len, fragment.ptr);
    s->fields.cache_control.len = 0;
    put_lifetimes(s);
    put(s->answer, "Content-Length: 0\r\n\r\n");
}

/* Add the slash to the path of a folder, or remove it from that of a page. The address is relative, because the proxy
 * may have removed a prefix. */
static void redirect_to_other_form(struct search *s) {
    struct zl_str path = s->request->path;
    bool has_slash = path.ptr[path.len - 1] == '/';
    path.len -= has_slash;
    const uint8_t *segment = (const uint8_t *)memrchr(path.ptr, '/', path.len) + 1;
    begin_head(s->answer, 301);
    put(s->answer, "Location: %s/%.*s%s", has_slash ? ".." : ".", (int)(path.ptr + path.len - segment), segment,
        has_slash ? "" : "/");
    end_redirect(s, true, ZL_STR(""));
}

/* The request's query is kept, unless the target has its own. */
static void redirect_by_rule(struct search *s) {
    const char *text = s->target.text, *fragment = memchr(text, '#', s->target.len);
    size_t len = fragment != NULL ? (size_t)(fragment - text) : s->target.len;
    begin_head(s->answer, s->target.status);
    put(s->answer, "Location: %.*s", (int)len, text);
    end_redirect(s, memchr(text, '?', len) == NULL, zl_str_of(text + len, s->target.len - len));
}

/* Next.js exports pictures without an extension, such as opengraph-image. */
static struct zl_str media_type_of(const struct file *file) {
    const char *type = zl_files_media_type(file->name);
    if (strcmp(type, ZL_FILES_UNKNOWN_TYPE) == 0) {
        uint8_t start[12];
        ssize_t len = pread(file->fd, start, sizeof start, 0);
        type = zl_files_image_type(zl_str_of(start, len > 0 ? (size_t)len : 0));
    }
    return zl_str_of(type, strlen(type));
}

static void attach_file(struct search *s, struct zl_str type, struct zl_file_part part) {
    put(s->answer, "%.*sContent-Type: %.*s\r\nContent-Length: %" PRIu64 "\r\n\r\n", (int)s->fields.len, s->fields.lines,
        (int)type.len, type.ptr, part.end - part.start);
    if (s->request->method_id == ZL_METHOD_HEAD || part.start == part.end)
        return;
    s->answer->fd = s->file.fd;
    s->answer->start = part.start;
    s->answer->end = part.end;
}

/* Replace the file by a compressed one beside it, if the client accepts that. Returns its coding, or NULL. */
static const char *choose_coding(struct search *s, bool *has_codings) {
    static const char *const CODINGS[][2] = {{"br", ".br"}, {"gzip", ".gz"}};
    const struct zl_headers *h = &s->request->fields;
    struct file other;
    for (size_t i = 0; i < sizeof CODINGS / sizeof *CODINGS; i++) {
        if (open_admitted(s, &other, s->file.folder_fd, s->file.name, CODINGS[i][1]) != 0)
            continue;
        *has_codings = true;
        if (zl_files_accepts(h, ZL_STR("accept-encoding"), zl_str_of(CODINGS[i][0], strlen(CODINGS[i][0])))) {
            close(s->file.fd);
            s->file = other;
            return CODINGS[i][0];
        }
        close(other.fd);
    }
    return NULL;
}

static void answer_with_file(struct search *s) {
    struct zl_str type = s->fields.type.len > 0 ? s->fields.type : media_type_of(&s->file), coding = s->fields.coding;
    bool has_codings = false;
    const char *chosen = coding.len == 0 ? choose_coding(s, &has_codings) : NULL;
    if (chosen != NULL)
        coding = zl_str_of(chosen, strlen(chosen));
    char etag[ZL_ETAG_BYTES];
    if (!zl_etag_of(&s->site->etags, s->file.fd, &s->file.status, etag)) {
        answer_failure(s, errno);
        return;
    }
    uint64_t size_bytes = (uint64_t)s->file.status.st_size;
    struct zl_file_part part = zl_files_choose_part(s->request, zl_str_of(etag, strlen(etag)), size_bytes);
    if (part.status >= 400) {
        answer_plainly(s, part.status);
        return;
    }
    begin_head(s->answer, part.status);
    put(s->answer, "ETag: %s\r\n%s%s", etag, has_codings ? "Vary: Accept-Encoding\r\n" : "",
        s->depends_on_accept ? "Vary: Accept\r\n" : "");
    put_lifetimes(s);
    if (part.status == 304) {
        put(s->answer, "%.*s\r\n", (int)s->fields.len, s->fields.lines); /* browsers update their copy's fields */
        return;
    }
    put(s->answer, "Accept-Ranges: bytes\r\n");
    if (coding.len > 0)
        put(s->answer, "Content-Encoding: %.*s\r\n", (int)coding.len, coding.ptr);
    if (part.status == 206)
        put(s->answer, "Content-Range: bytes %" PRIu64 "-%" PRIu64 "/%" PRIu64 "\r\n", part.start, part.end - 1,
            size_bytes);
    attach_file(s, type, part);
}

static void answer_with_404_page(struct search *s) {
    begin_head(s->answer, 404);
    put(s->answer, "Cache-Control: no-cache\r\n%s", s->depends_on_accept ? "Vary: Accept\r\n" : "");
    attach_file(s, media_type_of(&s->file), (struct zl_file_part){404, 0, (uint64_t)s->file.status.st_size});
}

/* --- the order of the search --- */

enum outcome { FOUND_NOTHING, FOUND_FILE, FOUND_OTHER_FORM, FOUND_REDIRECT, FOUND_404_PAGE };

/* `name` ends with a slash, or is empty. */
static enum outcome find_index(struct search *s, const char *name) {
    int root_fd = s->site->root_fd;
    if (find(s, root_fd, name, "index.html") || find(s, root_fd, name, "index.htm"))
        return FOUND_FILE;
    struct zl_str path = s->request->path;
    if (name != s->name || name[0] == '\0' || path.ptr[path.len - 2] == '/')
        return FOUND_NOTHING;
    char page[ZL_FILE_NAME_MAX_BYTES];
    snprintf(page, sizeof page, "%.*s", (int)strlen(name) - 1, name);
    return find(s, root_fd, page, ".html") ? FOUND_OTHER_FORM : FOUND_NOTHING;
}

/* Only a file that is requested by its own name is immutable: the URL of a page has no hash. */
static enum outcome find_named(struct search *s, const char *name) {
    const struct zl_site *site = s->site;
    size_t len = strlen(name);
    if (len == 0 || name[len - 1] == '/')
        return find_index(s, name);
    bool is_hashed = is_immutable(site, name);
    if (find(s, site->root_fd, name, "") ||
        (is_hashed && site->former_fd != -1 && find(s, site->former_fd, name, ""))) {
        s->is_immutable = is_hashed;
        return FOUND_FILE;
    }
    if (find(s, site->root_fd, name, "/index.html") || find(s, site->root_fd, name, "/index.htm"))
        return FOUND_OTHER_FORM;
    return find(s, site->root_fd, name, ".html") ? FOUND_FILE : FOUND_NOTHING;
}

/* Return what the rule in s->target leads to. */
static enum outcome follow_rule(struct search *s) {
    unsigned status = s->target.status;
    char name[ZL_FILE_NAME_MAX_BYTES];
    if (status / 100 == 3)
        return FOUND_REDIRECT;
    const char *query = memchr(s->target.text, '?', s->target.len);
    struct zl_str path = zl_str_of(s->target.text, query != NULL ? (size_t)(query - s->target.text) : s->target.len);
    if (status == 414 || !decode_name(s->site, path, name) || find_named(s, name) == FOUND_NOTHING)
        return FOUND_NOTHING;
    return status == 200 ? FOUND_FILE : FOUND_404_PAGE;
}

/* No rule replaces a missing hashed file: during an update, the other revision has it. */
static enum outcome find_named_or_ruled(struct search *s) {
    enum outcome outcome = find_named(s, s->name);
    bool only_forced = outcome != FOUND_NOTHING || is_immutable(s->site, s->name);
    if (s->error != 0 || !zl_rules_find_target(s->site->rules, s->name, only_forced, &s->target))
        return outcome;
    if (outcome != FOUND_NOTHING)
        close(s->file.fd);
    outcome = follow_rule(s);
    s->is_immutable = false;
    return outcome;
}

/* A name without an extension is a page for every client. Programs that probe /.well-known must see what is missing. */
static bool wants_fallback(struct search *s) {
    if (s->name != NULL && !zl_files_is_below(s->name, ".well-known") && !is_immutable(s->site, s->name)) {
        const char *slash = strrchr(s->name, '/');
        if (strchr(slash != NULL ? slash : s->name, '.') == NULL)
            return true;
    }
    s->depends_on_accept = true;
    return zl_files_accepts(&s->request->fields, ZL_STR("accept"), ZL_STR("text/html"));
}

/* Find the 404.html of the nearest folder that has one. */
static bool find_404_page(struct search *s) {
    char folder[ZL_FILE_NAME_MAX_BYTES] = "";
    size_t len = 0;
    for (size_t at = 0, depth = 0; s->name != NULL && s->name[at] != '\0' && depth < NOT_FOUND_DEPTH; at++) {
        folder[at] = s->name[at];
        if (folder[at] == '/') {
            len = at + 1;
            depth++;
        }
    }
    for (;; len--) {
        folder[len] = '\0';
        if ((len == 0 || folder[len - 1] == '/') && find(s, s->site->root_fd, folder, "404.html"))
            return true;
        if (len == 0)
            return false;
    }
}

static enum outcome find_any(struct search *s) {
    const struct zl_site *site = s->site;
    enum outcome outcome = s->name != NULL ? find_named_or_ruled(s) : FOUND_NOTHING;
    if (outcome != FOUND_NOTHING || s->error != 0)
        return outcome;
    if (site->fallback != NULL && wants_fallback(s) && find(s, site->root_fd, site->fallback, ""))
        return FOUND_FILE;
    return find_404_page(s) ? FOUND_404_PAGE : FOUND_NOTHING;
}

void zl_site_answer(struct zl_site *site, const struct zl_request *r, struct zl_site_answer *answer) {
    char name[ZL_FILE_NAME_MAX_BYTES];
    const struct zl_header *guards = zl_headers_find_name(&r->fields, ZL_STR("zlayer-guards"));
    struct search s = {.site = site,
                       .request = r,
                       .answer = answer,
                       .name = decode_name(site, r->path, name) ? name : NULL,
                       .guards = guards != NULL ? guards->value : ZL_STR("")};
    bool has_body = r->body == ZL_BODY_CHUNKED || (r->body == ZL_BODY_LENGTH && r->body_bytes > 0);
    answer->ends_connection = has_body || !r->keep_alive || r->minor == 0; /* no body is ever read */
    if (r->method_id != ZL_METHOD_GET && r->method_id != ZL_METHOD_HEAD) {
        answer_plainly(&s, 405);
        return;
    }
    zl_rules_find_fields(site->rules, s.name != NULL ? s.name : "", is_guarded(&s), &s.fields);
    switch (find_any(&s)) {
    case FOUND_NOTHING:
        if (s.error != 0)
            answer_failure(&s, s.error);
        else
            answer_plainly(&s, 404);
        return;
    case FOUND_FILE:       answer_with_file(&s); break;
    case FOUND_REDIRECT:   redirect_by_rule(&s); return;
    case FOUND_OTHER_FORM: redirect_to_other_form(&s); break;
    case FOUND_404_PAGE:   answer_with_404_page(&s); break;
    }
    if (answer->fd == -1)
        close(s.file.fd);
}

void zl_site_refuse(int error, struct zl_site_answer *answer) {
    unsigned status = error == ZL_EURITOOLONG ? 414 : error == ZL_EHEADTOOBIG ? 431 : 400;
    answer->ends_connection = true;
    begin_head(answer, status);
    end_with_reason(answer, status, true);
}
