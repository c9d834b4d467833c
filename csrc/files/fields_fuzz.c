/* SPDX-License-Identifier: Apache-2.0 */
/* The input is a request. No decoded name leaves the site or is hidden, and no part lies outside the file. */
#include "base/fuzz.h"
#include "files/fields.h"
#include "files/guards.h"
#include "files/media_type.h"

static void check_name(struct zl_str path) {
    char name[ZL_FILE_NAME_MAX_BYTES];
    if (!zl_files_decode_name(path, name))
        return;
    ZL_FUZZ_REQUIRE(strlen(name) <= path.len && name[0] != '/');
    ZL_FUZZ_REQUIRE(strstr(name, "//") == NULL && strstr(name, "/.") == NULL);
    ZL_FUZZ_REQUIRE(name[0] != '.' || strcmp(name, ".well-known") == 0 || strncmp(name, ".well-known/", 12) == 0);
    ZL_FUZZ_REQUIRE(zl_files_is_below(name, name) && zl_files_is_below(name, "/"));
    ZL_FUZZ_REQUIRE(!zl_guards_admit(ZL_STR("o/,c/"), name, name) && zl_guards_admit(ZL_STR("l/"), name, name));
    ZL_FUZZ_REQUIRE(strchr(zl_files_media_type(name), '/') != NULL);
}

int LLVMFuzzerTestOneInput(const uint8_t *in, size_t in_len) {
    static const uint64_t SIZES[] = {0, 1, 1000, UINT64_C(5) << 30, INT64_MAX};
    const struct zl_http_limits limits = ZL_HTTP_LIMITS_DEFAULT;
    struct zl_request r;
    check_name(zl_str_of(in, in_len));
    zl_guards_admit(zl_str_of(in, in_len), "a/b", "a/b.html.gz");
    if (zl_request_parse(&r, in, in_len, &limits) <= 0)
        return 0;
    check_name(r.path);
    zl_files_accepts(&r.fields, ZL_STR("accept"), ZL_STR("text/html"));
    zl_files_accepts(&r.fields, ZL_STR("accept-encoding"), ZL_STR("br"));
    for (size_t i = 0; i < sizeof SIZES / sizeof *SIZES; i++) {
        struct zl_file_part part = zl_files_choose_part(&r, ZL_STR("\"a\""), SIZES[i]);
        if (part.status == 206)
            ZL_FUZZ_REQUIRE(part.start < part.end && part.end <= SIZES[i]);
        else
            ZL_FUZZ_REQUIRE(part.start == 0 && part.end == (part.status == 200 ? SIZES[i] : 0));
    }
    return 0;
}
