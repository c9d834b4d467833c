/* SPDX-License-Identifier: Apache-2.0 */
/* The input is a request's path in the first line, and rules. No result can end a header line or name another host. */
#include "base/fuzz.h"
#include "files/fields.h"
#include "files/rules.h"

int LLVMFuzzerTestOneInput(const uint8_t *in, size_t in_len) {
    struct zl_str rules = zl_str_of(in, in_len), path;
    char name[ZL_FILE_NAME_MAX_BYTES];
    struct zl_rules_target target;
    struct zl_rules_fields fields;
    if (!zl_str_next_line(&rules, &path) || !zl_files_decode_dot_name(path, name))
        return 0;
    zl_rules_serve_dot_names(rules);
    if (zl_rules_find_target(rules, name, in_len % 2 == 0, &target)) {
        ZL_FUZZ_REQUIRE(target.len > 0 && target.len <= sizeof target.text);
        ZL_FUZZ_REQUIRE(!zl_str_starts_with(zl_str_of(target.text, target.len), ZL_STR("//")));
        for (size_t i = 0; i < target.len; i++)
            ZL_FUZZ_REQUIRE(target.text[i] > ' ' && target.text[i] < 0x7f);
    }
    zl_rules_find_fields(rules, name, rules.len % 2 == 0, &fields);
    ZL_FUZZ_REQUIRE(fields.len <= sizeof fields.lines && memmem(fields.lines, fields.len, "\n\r", 2) == NULL);
    return 0;
}
