/* SPDX-License-Identifier: Apache-2.0 */
/* Media types of files, by their names or first bytes. Pure. */
#ifndef ZL_FILES_MEDIA_TYPE_H
#define ZL_FILES_MEDIA_TYPE_H

#include "base/str.h"

#define ZL_FILES_UNKNOWN_TYPE "application/octet-stream"

/* Return the value of Content-Type for a file. The result is static. */
const char *zl_files_media_type(const char *name);

/* The same for a picture, by its first 12 bytes. No type that can have scripts is ever guessed. */
const char *zl_files_image_type(struct zl_str start);

#endif
