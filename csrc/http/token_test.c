/* SPDX-License-Identifier: Apache-2.0 */
#include "http/token.h"

#include "base/test.h"

/* Write the classes again, from the RFCs and in another form than the table. */
static bool is_alnum(int c) { return (c >= '0' && c <= '9') || (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z'); }
static bool is_in_set(int c, const char *set) { return c != 0 && strchr(set, c) != NULL; }

ZL_TEST(the_table_is_what_the_rfcs_say) {
    for (int c = 0; c < 256; c++) {
        uint8_t b = (uint8_t)c;
        ZL_EQ(zl_char_is(b, ZL_CHAR_TOKEN), is_alnum(c) || is_in_set(c, "!#$%&'*+-.^_`|~"));
        ZL_EQ(zl_char_is(b, ZL_CHAR_VALUE), c == '\t' || (c >= 0x20 && c != 0x7f));
        ZL_EQ(zl_char_is(b, ZL_CHAR_TARGET), c > 0x20 && c < 0x7f && c != '#');
        ZL_EQ(zl_char_is(b, ZL_CHAR_HOST), is_alnum(c) || is_in_set(c, "-._"));
        ZL_EQ(zl_char_is(b, ZL_CHAR_HEX), is_in_set(c, "0123456789abcdefABCDEF"));
        ZL_EQ(zl_char_is(b, ZL_CHAR_DIGIT), c >= '0' && c <= '9');
        ZL_EQ(zl_char_is(b, ZL_CHAR_RISK), is_in_set(c, ".%\\"));
        ZL_EQ(zl_char_is(b, ZL_CHAR_HIGH), c >= 0x80);
    }
}
ZL_TEST(the_fast_value_scan_finds_what_the_slow_one_finds) {
    uint64_t state = zl_test_seed();
    for (int round = 0; round < 4000; round++) {
        uint8_t bytes[40];
        size_t len = zl_random_next(&state) % (sizeof bytes + 1);
        for (size_t i = 0; i < len; i++) {
            uint64_t pick = zl_random_next(&state);
            bytes[i] = pick % 8 == 0    ? '\t'
                       : pick % 31 == 0 ? (uint8_t)(pick >> 32)
                                        : (uint8_t)(0x20 + (pick >> 16) % 0x5f);
        }
        const uint8_t *copy = zl_guarded(bytes, len);
        ZL_EQ(zl_skip_value(copy, copy + len) - copy, zl_skip(copy, copy + len, ZL_CHAR_VALUE) - copy);
    }
}
ZL_TEST(the_fast_scans_judge_every_byte_at_every_place) {
    for (size_t at = 0; at < 35; at++)
        for (int c = 0; c < 256; c++) {
            uint8_t bytes[] = "Accept-Language-az-AZ-Content-Types";
            bytes[at] = (uint8_t)c;
            const uint8_t *end = bytes + sizeof bytes - 1;
            ZL_EQ(zl_skip_token(bytes, end) - bytes, zl_skip(bytes, end, ZL_CHAR_TOKEN) - bytes);
            ZL_EQ(zl_skip_value(bytes, end) - bytes, zl_skip(bytes, end, ZL_CHAR_VALUE) - bytes);
        }
}
ZL_TEST(hex_digits_have_their_values) {
    for (int i = 0; i < 16; i++) {
        ZL_EQ(zl_hex_value((uint8_t)"0123456789abcdef"[i]), i);
        ZL_EQ(zl_hex_value((uint8_t)"0123456789ABCDEF"[i]), i);
    }
}
