/* SPDX-License-Identifier: Apache-2.0 */
/* Reads what a request to the file server asks for: the file's name, a range, a coding, a condition. Pure. */
#ifndef ZL_FILES_FIELDS_H
#define ZL_FILES_FIELDS_H

#include "http/request.h"

#define ZL_FILE_NAME_MAX_BYTES 4000 /* with its NUL; leaves room for "/index.html.br" within PATH_MAX */

/* Write the decoded path to `name`, with a NUL, without its first slash and without repeated ones: "a b/" for
 * /a%20b//. Returns false if no served file can have the name: it is too long, has an encoded slash or NUL, or a
 * segment starts with a dot. The only such segment that is served is /.well-known (RFC 8615). */
bool zl_files_decode_name(struct zl_str path, char name[ZL_FILE_NAME_MAX_BYTES]);

/* The same, but of the segments that start with a dot, only "." and ".." are refused. */
bool zl_files_decode_dot_name(struct zl_str path, char name[ZL_FILE_NAME_MAX_BYTES]);

/* Return whether the name is the folder or lies below it. Slashes around `folder` are ignored. */
bool zl_files_is_below(const char *name, const char *folder);

/* Return whether a field such as Accept names the item without `q=0`. Wildcards do not count. */
bool zl_files_accepts(const struct zl_headers *h, struct zl_str field_name, struct zl_str item);

struct zl_file_part {
    unsigned status;     /* 200, 206, 304, 412 or 416 */
    uint64_t start, end; /* the bytes to send, without `end` */
};

/* Apply the request's conditions and range to a file (RFC 9110 §13.2.2). Several ranges get the whole file. */
struct zl_file_part zl_files_choose_part(const struct zl_request *r, struct zl_str etag, uint64_t size_bytes);

#endif
