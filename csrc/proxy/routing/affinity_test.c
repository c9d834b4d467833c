/* SPDX-License-Identifier: Apache-2.0 */
#include "base/test.h"
#include "proxy/formats/snapshot_builder.h"
#include "proxy/routing/affinity.h"

static const struct zl_http_limits LIMITS = ZL_HTTP_LIMITS_DEFAULT;

static void parse_request(struct zl_request *r, const char *text) {
    ZL_REQUIRE(zl_request_parse(r, zl_guarded(text, strlen(text)), strlen(text), &LIMITS) > 0);
}

static uint64_t affinity_of(uint32_t on, const char *name, const char *text) {
    struct zl_snapshot_builder b = {0};
    struct zl_request r;
    struct zl_snapshot s;
    size_t bytes;
    zl_builder_set(&b, ZL_LB_HASH, 0, 0);
    b.sets[0].hash_on = on;
    b.sets[0].hash_name_offset = zl_builder_string(&b, name, &b.sets[0].hash_name_bytes);
    uint8_t *block = zl_builder_finish(&b, &bytes);
    ZL_EQ(zl_snapshot_check(block, bytes), ZL_SNAPSHOT_GOOD);
    zl_snapshot_view(&s, block);
    parse_request(&r, text);
    uint64_t hash = zl_affinity_of_request(&s, &s.sets[0], &r, 42);
    free(block);
    return hash;
}

ZL_TEST(the_address_rule_uses_the_clients_hash) {
    ZL_EQ(affinity_of(ZL_HASH_ON_IP, "", "GET / HTTP/1.1\r\nHost: a\r\n\r\n"), 42);
}

ZL_TEST(the_header_rule_hashes_the_value) {
    static const char ONE[] = "GET / HTTP/1.1\r\nHost: a\r\nX-User: jane\r\n\r\n";
    static const char TWO[] = "GET / HTTP/1.1\r\nHost: a\r\nx-user:   jane \r\nA: b\r\n\r\n";
    static const char OTHER[] = "GET / HTTP/1.1\r\nHost: a\r\nX-User: john\r\n\r\n";
    ZL_EQ(affinity_of(ZL_HASH_ON_HEADER, "x-user", ONE), zl_affinity_of_bytes(ZL_STR("jane")));
    ZL_EQ(affinity_of(ZL_HASH_ON_HEADER, "x-user", TWO), zl_affinity_of_bytes(ZL_STR("jane")));
    ZL_REQUIRE(affinity_of(ZL_HASH_ON_HEADER, "x-user", OTHER) != zl_affinity_of_bytes(ZL_STR("jane")));
    ZL_EQ(affinity_of(ZL_HASH_ON_HEADER, "host", ONE), zl_affinity_of_bytes(ZL_STR("a")));
}

ZL_TEST(the_cookie_rule_hashes_the_value) {
    static const char ONE[] = "GET / HTTP/1.1\r\nHost: a\r\nCookie: a=1; sid=7f; sid2=8\r\n\r\n";
    ZL_EQ(affinity_of(ZL_HASH_ON_COOKIE, "sid", ONE), zl_affinity_of_bytes(ZL_STR("7f")));
}

ZL_TEST(without_header_or_cookie_the_clients_hash_is_used) {
    static const char PLAIN[] = "GET / HTTP/1.1\r\nHost: a\r\nX-User:\r\nCookie: a=1\r\n\r\n";
    ZL_EQ(affinity_of(ZL_HASH_ON_HEADER, "x-user", PLAIN), 42);
    ZL_EQ(affinity_of(ZL_HASH_ON_HEADER, "x-other", PLAIN), 42);
    ZL_EQ(affinity_of(ZL_HASH_ON_COOKIE, "sid", PLAIN), 42);
}

ZL_TEST(ipv6_clients_are_hashed_by_network) {
    struct zl_address one = {.family = 6, .ip = {0x20, 1, 0xd, 0xb8, 0, 1, 0, 2, 1}, .port = 1};
    struct zl_address two = {.family = 6, .ip = {0x20, 1, 0xd, 0xb8, 0, 1, 0, 2, 9, 9}, .port = 2};
    struct zl_address other = {.family = 6, .ip = {0x20, 1, 0xd, 0xb8, 0, 1, 0, 3, 1}};
    ZL_EQ(zl_affinity_of_address(&one), zl_affinity_of_address(&two));
    ZL_REQUIRE(zl_affinity_of_address(&one) != zl_affinity_of_address(&other));
}

ZL_TEST(ipv4_clients_are_hashed_by_address) {
    struct zl_address one = {.family = 4, .ip = {10, 0, 0, 1}, .port = 1};
    struct zl_address two = {.family = 4, .ip = {10, 0, 0, 2}, .port = 1};
    ZL_REQUIRE(zl_affinity_of_address(&one) != zl_affinity_of_address(&two));
    two.ip[3] = 1;
    two.port = 2;
    ZL_EQ(zl_affinity_of_address(&one), zl_affinity_of_address(&two));
}

static uint64_t sticky_key_of(const char *cookies, bool *has_others) {
    char text[256];
    struct zl_request r;
    snprintf(text, sizeof text, "GET / HTTP/1.1\r\nHost: a\r\nCookie: %s\r\n\r\n", cookies);
    parse_request(&r, text);
    *has_others = zl_sticky_has_other_cookies(&r.fields);
    return zl_sticky_read(&r.fields, UINT64_C(0x11111111000000ab));
}

ZL_TEST(a_sticky_cookie_for_other_sites_needs_tls) {
    char line[ZL_STICKY_LINE_BYTES];
    ZL_REQUIRE(memmem(line, zl_sticky_write(1, 2, true, true, line), "SameSite=None; Secure", 21) != NULL);
    ZL_REQUIRE(memmem(line, zl_sticky_write(1, 2, false, true, line), "SameSite=Lax\r\n", 14) != NULL);
}

ZL_TEST(a_sticky_cookie_is_read_as_it_was_written) {
    static const char LINE[] =
        "Set-Cookie: zlayer-replica-000000ab=f000000000000019; Path=/; HttpOnly; SameSite=Lax; Secure\r\n";
    char line[ZL_STICKY_LINE_BYTES];
    bool has_others;
    size_t bytes = zl_sticky_write(UINT64_C(0x11111111000000ab), UINT64_C(0xf000000000000019), true, false, line);
    ZL_REQUIRE(zl_str_eq(zl_str_of(line, bytes), ZL_STR(LINE)));
    ZL_REQUIRE(sticky_key_of("zlayer-replica-0=1; zlayer-replica-000000ab=f000000000000019", &has_others) ==
               UINT64_C(0xf000000000000019));
    ZL_REQUIRE(!has_others);
}

ZL_TEST(an_invalid_sticky_cookie_names_no_backend) {
    bool has_others;
    ZL_EQ(sticky_key_of("zlayer-replica-000000ab=f00000000000001", &has_others), 0);
    ZL_EQ(sticky_key_of("zlayer-replica-000000ab=f0000000000000190", &has_others), 0);
    ZL_EQ(sticky_key_of("zlayer-replica-000000ab=f00000000000001g;session=7", &has_others), 0);
    ZL_REQUIRE(has_others);
}
