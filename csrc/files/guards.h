/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether a request may get a file. The proxy has checked only the request's path, but a file has several
 * names: a.html.gz is also a.html and a, and any path may lead to the fallback. Pure.
 *
 * The proxy sends the site's rules in the field Zlayer-Guards (zlayer/model/edge/site_guards.py), as a list of a letter
 * and an encoded path each: "o/,c/members". The longest path that matches one of the file's names decides; of two equal
 * ones, the stricter.
 *
 *   o  open
 *   e  open, and requests for this path have passed no login
 *   l  open for requests that have passed the login
 *   c  closed
 *   h  closed, and the path also matches the start of a segment */
#ifndef ZL_FILES_GUARDS_H
#define ZL_FILES_GUARDS_H

#include "base/str.h"

/* Return whether the file may answer. `asked`: the name in the request; NULL: it has no valid one. Names are as
 * zl_files_decode_name writes them. */
bool zl_guards_admit(struct zl_str guards, const char *asked, const char *file);

#endif
