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
#include <sys/syscall.h>
#include <unistd.h>

#include "base/assert.h"
#include "files/fields.h"
#include "files/guards.h"
#include "files/media_type.h"
#include "zl/err.h"

#define YEAR_S     "31536000"
#define OPEN_TRIES 100 /* openat2 fails with EAGAIN if any file on the machine is renamed while it resolves `..` */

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
        {200, "OK"},           {206, "Partial Content"},       {301, "Moved Permanently"},
        {304, "Not Modified"}, {400, "Bad Request"},           {403, "Forbidden"},
        {404, "Not Found"},    {405, "Method Not Allowed"},    {412, "Precondition Failed"},
        {414, "URI Too Long"}, {416, "Range Not Satisfiable"}, {431, "Request Header Fields Too Large"},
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

/* Behind a login, shared caches must ask for each request. `private` would also keep the file out of zlayer's cache. */
static void put_lifetimes(struct search *s) {
    bool is_guarded = zl_headers_find_name(&s->request->fields, ZL_STR("zlayer-guarded")) != NULL;
    const char *lasting =
        is_guarded ? "max-age=" YEAR_S ", s-maxage=0, immutable" : "public, max-age=" YEAR_S ", immutable";
    put(s->answer, "Cache-Control: %s\r\n", s->is_immutable ? lasting : "no-cache");
    if (!s->site->is_changing)
        put(s->answer, "Zlayer-Cache-Control: max-age=" YEAR_S "\r\n");
}

/* The address is relative, because the proxy may have removed a prefix. */
static void redirect_to_folder(struct search *s) {
    struct zl_str path = s->request->path, query = s->request->query;
    const uint8_t *segment = (const uint8_t *)memrchr(path.ptr, '/', path.len) + 1;
    begin_head(s->answer, 301);
    put(s->answer, "Location: ./%.*s/", (int)(path.ptr + path.len - segment), segment);
    if (query.ptr != NULL)
        put(s->answer, "?%.*s", (int)query.len, query.ptr);
    put(s->answer, "\r\n");
    put_lifetimes(s);
    put(s->answer, "Content-Length: 0\r\n\r\n");
}

static void attach_file(struct search *s, const char *type, struct zl_file_part part) {
    put(s->answer, "Content-Type: %s\r\nContent-Length: %" PRIu64 "\r\n\r\n", type, part.end - part.start);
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
    const char *type = zl_files_media_type(s->file.name);
    bool has_codings = false;
    const char *coding = choose_coding(s, &has_codings);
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
        put(s->answer, "\r\n");
        return;
    }
    put(s->answer, "Accept-Ranges: bytes\r\n");
    if (coding != NULL)
        put(s->answer, "Content-Encoding: %s\r\n", coding);
    if (part.status == 206)
        put(s->answer, "Content-Range: bytes %" PRIu64 "-%" PRIu64 "/%" PRIu64 "\r\n", part.start, part.end - 1,
            size_bytes);
    attach_file(s, type, part);
}

static void answer_with_404_page(struct search *s) {
    begin_head(s->answer, 404);
    put(s->answer, "Cache-Control: no-cache\r\n%s", s->depends_on_accept ? "Vary: Accept\r\n" : "");
    attach_file(s, zl_files_media_type(s->file.name), (struct zl_file_part){404, 0, (uint64_t)s->file.status.st_size});
}

/* --- the order of the search --- */

enum outcome { FOUND_NOTHING, FOUND_FILE, FOUND_FOLDER, FOUND_404_PAGE };

/* Only a file that is requested by its own name is immutable: the URL of a page has no hash. */
static enum outcome find_named(struct search *s, const char *name) {
    const struct zl_site *site = s->site;
    size_t len = strlen(name);
    if (len == 0 || name[len - 1] == '/')
        return find(s, site->root_fd, name, "index.html") ? FOUND_FILE : FOUND_NOTHING;
    bool is_hashed = is_immutable(site, name);
    if (find(s, site->root_fd, name, "") ||
        (is_hashed && site->former_fd != -1 && find(s, site->former_fd, name, ""))) {
        s->is_immutable = is_hashed;
        return FOUND_FILE;
    }
    if (find(s, site->root_fd, name, "/index.html"))
        return FOUND_FOLDER;
    return find(s, site->root_fd, name, ".html") ? FOUND_FILE : FOUND_NOTHING;
}

static enum outcome find_any(struct search *s) {
    const struct zl_site *site = s->site;
    enum outcome outcome = s->name != NULL ? find_named(s, s->name) : FOUND_NOTHING;
    if (outcome != FOUND_NOTHING || s->error != 0)
        return outcome;
    s->depends_on_accept = site->fallback != NULL;
    if (site->fallback != NULL && zl_files_accepts(&s->request->fields, ZL_STR("accept"), ZL_STR("text/html")) &&
        find(s, site->root_fd, site->fallback, ""))
        return FOUND_FILE;
    return find(s, site->root_fd, "404.html", "") ? FOUND_404_PAGE : FOUND_NOTHING;
}

void zl_site_answer(struct zl_site *site, const struct zl_request *r, struct zl_site_answer *answer) {
    char name[ZL_FILE_NAME_MAX_BYTES];
    const struct zl_header *guards = zl_headers_find_name(&r->fields, ZL_STR("zlayer-guards"));
    struct search s = {.site = site,
                       .request = r,
                       .answer = answer,
                       .name = zl_files_decode_name(r->path, name) ? name : NULL,
                       .guards = guards != NULL ? guards->value : ZL_STR("")};
    bool has_body = r->body == ZL_BODY_CHUNKED || (r->body == ZL_BODY_LENGTH && r->body_bytes > 0);
    answer->ends_connection = has_body || !r->keep_alive || r->minor == 0; /* no body is ever read */
    if (r->method_id != ZL_METHOD_GET && r->method_id != ZL_METHOD_HEAD) {
        answer_plainly(&s, 405);
        return;
    }
    switch (find_any(&s)) {
    case FOUND_NOTHING:
        if (s.error != 0)
            answer_failure(&s, s.error);
        else
            answer_plainly(&s, 404);
        return;
    case FOUND_FILE:     answer_with_file(&s); break;
    case FOUND_FOLDER:   redirect_to_folder(&s); break;
    case FOUND_404_PAGE: answer_with_404_page(&s); break;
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
