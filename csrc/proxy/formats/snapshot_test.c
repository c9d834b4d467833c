/* SPDX-License-Identifier: Apache-2.0 */
#include "base/random.h"
#include "base/test.h"
#include "proxy/formats/snapshot_builder.h"

static enum zl_snapshot_fault check_built(const struct zl_snapshot_builder *b) {
    size_t bytes;
    uint8_t *block = zl_builder_finish(b, &bytes);
    enum zl_snapshot_fault fault = zl_snapshot_check(block, bytes);
    free(block);
    return fault;
}

ZL_TEST(a_valid_snapshot_passes_and_can_be_read) {
    struct zl_snapshot_builder b;
    size_t bytes;
    zl_builder_example(&b);
    uint8_t *block = zl_builder_finish(&b, &bytes);
    ZL_EQ(zl_snapshot_check(block, bytes), ZL_SNAPSHOT_GOOD);
    struct zl_snapshot s;
    zl_snapshot_view(&s, block);
    ZL_EQ(s.header->revision, 7);
    ZL_EQ(zl_snapshot_count(&s, ZL_SECTION_ROUTES), 5);
    ZL_EQ_STR(zl_snapshot_str(&s, s.hosts[1].name_offset, s.hosts[1].name_bytes), "shop.test");
    ZL_EQ(zl_snapshot_backend_slots(&s), 3);
    ZL_EQ(zl_snapshot_endpoint_slots(&s), 5);
    ZL_EQ(zl_snapshot_backend_address(&s.backends[1]).port, 8002);
    free(block);
}

ZL_TEST(a_backend_may_have_its_own_protocol) {
    struct zl_snapshot_builder b;
    size_t bytes;
    zl_builder_example(&b);
    b.endpoints[0].upstream = ZL_UPSTREAM_H2C;
    b.endpoints[0].proxy_out = 2;
    b.endpoints[1].protocol_count = 0;
    uint8_t *block = zl_builder_finish(&b, &bytes);
    ZL_EQ(zl_snapshot_check(block, bytes), ZL_SNAPSHOT_GOOD);
    struct zl_snapshot s;
    zl_snapshot_view(&s, block);
    ZL_EQ(zl_snapshot_protocol_of(&s, &s.endpoints[0], &s.backends[1]).upstream, ZL_UPSTREAM_TLS);
    ZL_EQ(zl_snapshot_protocol_of(&s, &s.endpoints[0], &s.backends[1]).proxy_out, 0);
    ZL_EQ(zl_snapshot_protocol_of(&s, &s.endpoints[0], &s.backends[2]).upstream, ZL_UPSTREAM_H2C);
    ZL_EQ(zl_snapshot_protocol_of(&s, &s.endpoints[0], &s.backends[2]).proxy_out, 2);
    ZL_EQ(zl_snapshot_protocol_of(&s, &s.endpoints[1], &s.backends[1]).upstream, ZL_UPSTREAM_H1);
    free(block);
}

ZL_TEST(an_empty_snapshot_is_valid) {
    struct zl_snapshot_builder b = {0};
    ZL_EQ(check_built(&b), ZL_SNAPSHOT_GOOD);
}

ZL_TEST(the_checksum_equals_zlibs_crc32) {
    uint8_t block[128] = {0};
    for (int i = 0; i < 128; i++)
        block[i] = (uint8_t)i;
    block[offsetof(struct zl_snapshot_header, crc32)] = 0x55; /* the checksum covers its own field as 0 */
    ZL_EQ(zl_snapshot_crc32(block, sizeof block), 0xeb34a61f);
}

/* Flips each bit of the block: the checksum or an earlier check detects it. */
ZL_TEST(every_flipped_bit_is_detected) {
    struct zl_snapshot_builder b;
    size_t bytes;
    zl_builder_example(&b);
    uint8_t *block = zl_builder_finish(&b, &bytes);
    for (size_t bit = 0; bit < bytes * 8; bit++) {
        block[bit / 8] ^= (uint8_t)(1 << bit % 8);
        ZL_REQUIRE(zl_snapshot_check(block, bytes) != ZL_SNAPSHOT_GOOD);
        block[bit / 8] ^= (uint8_t)(1 << bit % 8);
    }
    free(block);
}

ZL_TEST(every_shorter_or_longer_block_is_refused) {
    struct zl_snapshot_builder b;
    size_t bytes;
    zl_builder_example(&b);
    uint8_t *block = zl_builder_finish(&b, &bytes);
    for (size_t length = 0; length < bytes; length++) {
        uint8_t *cut = zl_guarded(block, length); /* ends at a PROT_NONE page */
        if ((uintptr_t)cut % 8 == 0)
            ZL_REQUIRE(zl_snapshot_check(cut, length) != ZL_SNAPSHOT_GOOD);
    }
    uint8_t *longer = calloc(1, bytes + 8);
    memcpy(longer, block, bytes);
    ZL_EQ(zl_snapshot_check(longer, bytes + 8), ZL_SNAPSHOT_BAD_SIZE);
    free(longer);
    free(block);
}

/* Read every record that a reader could reach, so that a sanitizer reports an invalid index. */
static uint64_t read_everything(const uint8_t *block) {
    struct zl_snapshot s;
    uint64_t sum = 0;
    zl_snapshot_view(&s, block);
    for (uint32_t l = 0; l < zl_snapshot_count(&s, ZL_SECTION_LISTENERS); l++) {
        uint32_t hosts =
            s.listeners[l].host_exact_count + s.listeners[l].host_wildcard_count + s.listeners[l].host_any_count;
        for (uint32_t h = s.listeners[l].host_first; h < s.listeners[l].host_first + hosts; h++) {
            for (uint32_t i = 0; i < s.hosts[h].name_bytes; i++)
                sum += s.strings[s.hosts[h].name_offset + i];
            for (uint32_t r = s.hosts[h].route_first; r < s.hosts[h].route_first + s.hosts[h].route_count; r++) {
                const struct zl_snapshot_set *set = &s.sets[s.routes[r].set];
                sum += s.strings[s.routes[r].path_offset] + s.endpoints[s.routes[r].endpoint].slot;
                for (uint32_t m = 0; m < set->member_count; m++)
                    sum += s.backends[s.members[set->member_first + m].backend].slot;
            }
        }
    }
    return sum;
}

ZL_TEST(no_accepted_word_refers_outside_the_block) {
    static const uint32_t VALUES[] = {0,     1,     2,          3,          7,          8,         16,   63,
                                      64,    65,    127,        128,        255,        256,       1023, 4095,
                                      65535, 65536, 0x7fffffff, 0x80000000, 0xfffffff0, 0xffffffff};
    struct zl_snapshot_builder b;
    size_t bytes, accepted = 0;
    zl_builder_example(&b);
    uint8_t *good = zl_builder_finish(&b, &bytes);
    uint8_t *block = zl_guarded(good, bytes);
    ZL_EQ((uintptr_t)block % 8, 0);
    uint32_t *words = (uint32_t *)(void *)block;
    for (size_t word = 8; word < bytes / 4; word++) { /* skip what the checksum test covers */
        uint32_t old = words[word];
        for (size_t i = 0; i < sizeof VALUES / sizeof VALUES[0]; i++) {
            words[word] = VALUES[i];
            zl_builder_seal(block, bytes);
            if (zl_snapshot_check(block, bytes) == ZL_SNAPSHOT_GOOD) {
                accepted++;
                read_everything(block);
            }
        }
        words[word] = old;
    }
    ZL_REQUIRE(accepted > 100); /* several values are valid for timeouts, weights and the like */
    free(good);
}

#define FAULT(name, expected, ...)                                                                                     \
    ZL_TEST(name) {                                                                                                    \
        struct zl_snapshot_builder b;                                                                                  \
        zl_builder_example(&b);                                                                                        \
        __VA_ARGS__;                                                                                                   \
        ZL_EQ(check_built(&b), expected);                                                                              \
    }

FAULT(an_unknown_listener_flag_is_refused, ZL_SNAPSHOT_BAD_RESERVED, b.listeners[0].flags = 16)
FAULT(an_unknown_route_flag_is_refused, ZL_SNAPSHOT_BAD_RESERVED, b.routes[0].flags = 2)
FAULT(monitor_rules_must_be_in_the_strings, ZL_SNAPSHOT_BAD_ENDPOINT, b.endpoints[0].monitors_offset = UINT32_MAX,
      b.endpoints[0].monitors_bytes = 9)
FAULT(a_listener_must_have_a_port, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[0].port = 0)
FAULT(a_listener_must_have_a_known_family, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[0].family = 5)
FAULT(unused_bytes_of_an_ipv4_address_must_be_0, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[0].address[4] = 1)
FAULT(listeners_must_have_different_addresses, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[1].port = 80)
FAULT(the_hosts_of_a_listener_must_exist, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[1].host_first = 6)
FAULT(the_number_of_hosts_must_not_overflow, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[1].host_exact_count = UINT32_MAX)
FAULT(a_listener_must_not_have_two_any_hosts, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[0].host_any_count = 2;
      b.listeners[0].host_wildcard_count = 0)
FAULT(an_any_host_must_not_have_a_name, ZL_SNAPSHOT_BAD_HOST, b.listeners[0].host_any_count = 1;
      b.listeners[0].host_exact_count = 1; b.listeners[0].host_wildcard_count = 0)
FAULT(hosts_must_be_sorted, ZL_SNAPSHOT_BAD_HOST, struct zl_snapshot_host swap = b.hosts[0]; b.hosts[0] = b.hosts[1];
      b.hosts[1] = swap)
FAULT(host_names_must_be_unique, ZL_SNAPSHOT_BAD_HOST, b.hosts[0].name_offset = b.hosts[1].name_offset;
      b.hosts[0].name_bytes = b.hosts[1].name_bytes)
FAULT(host_names_must_be_lower_case, ZL_SNAPSHOT_BAD_HOST, b.strings[b.hosts[0].name_offset] = 'A')
FAULT(host_names_must_be_printable, ZL_SNAPSHOT_BAD_HOST, b.strings[b.hosts[0].name_offset] = '\n')
FAULT(a_wildcard_must_start_with_a_dot, ZL_SNAPSHOT_BAD_HOST, b.strings[b.hosts[2].name_offset] = 'x')
FAULT(a_host_name_must_start_in_the_strings, ZL_SNAPSHOT_BAD_HOST, b.hosts[0].name_offset = UINT32_MAX)
FAULT(a_host_name_must_not_be_too_long, ZL_SNAPSHOT_BAD_HOST, b.hosts[0].name_bytes = 256)
FAULT(the_routes_of_a_host_must_exist, ZL_SNAPSHOT_BAD_HOST, b.hosts[0].route_count = 4)
FAULT(routes_must_be_sorted_by_length, ZL_SNAPSHOT_BAD_HOST, b.hosts[0].route_first = 1; b.hosts[0].route_count = 3)
FAULT(a_path_must_start_with_a_slash, ZL_SNAPSHOT_BAD_ROUTE, b.strings[b.routes[0].path_offset] = 'x')
FAULT(a_path_must_not_end_with_a_slash, ZL_SNAPSHOT_BAD_ROUTE, b.strings[b.routes[0].path_offset + 8] = '/')
FAULT(a_path_must_not_contain_control_characters, ZL_SNAPSHOT_BAD_ROUTE, b.strings[b.routes[0].path_offset + 2] = '\r')
FAULT(a_path_must_not_be_empty, ZL_SNAPSHOT_BAD_ROUTE, b.routes[0].path_bytes = 0)
FAULT(hidden_paths_must_be_in_the_strings, ZL_SNAPSHOT_BAD_ROUTE, b.routes[0].hidden_bytes = UINT16_MAX)
FAULT(hidden_paths_must_end_with_newlines, ZL_SNAPSHOT_BAD_ROUTE, b.routes[0].hidden_offset = b.routes[0].path_offset;
      b.routes[0].hidden_bytes = 5)
FAULT(without_hidden_paths_their_offset_must_be_0, ZL_SNAPSHOT_BAD_RESERVED, b.routes[1].hidden_offset = 1)
FAULT(the_set_of_a_route_must_exist, ZL_SNAPSHOT_BAD_ROUTE, b.routes[0].set = 3)
FAULT(the_endpoint_of_a_route_must_exist, ZL_SNAPSHOT_BAD_ROUTE, b.routes[0].endpoint = 5)
FAULT(a_timeout_must_not_be_0, ZL_SNAPSHOT_BAD_ROUTE, b.routes[0].idle_ms = 0)
FAULT(a_timeout_has_a_maximum, ZL_SNAPSHOT_BAD_ROUTE, b.routes[0].connect_ms = ZL_SNAPSHOT_MAX_TIMEOUT_MS + 1)
FAULT(retries_have_a_maximum, ZL_SNAPSHOT_BAD_ROUTE, b.routes[0].retries = ZL_SNAPSHOT_MAX_RETRIES + 1)
FAULT(a_set_must_have_a_known_balancing_rule, ZL_SNAPSHOT_BAD_SET, b.sets[0].lb = 5)
FAULT(the_members_of_a_set_must_exist, ZL_SNAPSHOT_BAD_SET, b.sets[0].member_count = 6)
FAULT(the_weight_of_a_set_must_be_the_sum_of_its_members, ZL_SNAPSHOT_BAD_SET, b.sets[0].weight_total = 5)
FAULT(the_backend_of_a_member_must_exist, ZL_SNAPSHOT_BAD_MEMBER, b.members[0].backend = 3)
FAULT(a_backend_must_have_a_key, ZL_SNAPSHOT_BAD_BACKEND, b.backends[0].key = 0)
FAULT(a_backend_must_have_a_weight, ZL_SNAPSHOT_BAD_BACKEND, b.backends[0].weight = 0)
FAULT(backends_must_have_different_slots, ZL_SNAPSHOT_BAD_BACKEND, b.backends[1].slot = 0)
FAULT(a_backend_slot_has_a_maximum, ZL_SNAPSHOT_BAD_BACKEND, b.backends[1].slot = 1u << 20)
FAULT(an_endpoint_must_have_a_key, ZL_SNAPSHOT_BAD_ENDPOINT, b.endpoints[0].key = 0)
FAULT(endpoints_must_have_different_slots, ZL_SNAPSHOT_BAD_ENDPOINT, b.endpoints[1].slot = 0)
FAULT(an_endpoint_name_must_be_in_the_strings, ZL_SNAPSHOT_BAD_ENDPOINT, b.endpoints[0].name_offset = 65535)

/* Listeners of the example: 0 plain, 1 virtual, 2 TLS, 3 TCP, 4 UDP. Hosts: 0 redirects to https, 4 has TLS, 5 has TLS
 * passthrough. */
FAULT(a_dns_listener_must_not_have_hosts, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[0].kind = 3)
FAULT(a_tcp_listener_must_have_a_route, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[3].route = ZL_SNAPSHOT_NONE)
FAULT(a_tcp_listener_must_not_have_hosts, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[3].host_any_count = 1)
FAULT(an_http_listener_must_not_have_a_route, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[0].route = 0)
FAULT(a_udp_listener_must_not_expect_a_proxy_header, ZL_SNAPSHOT_BAD_LISTENER,
      b.listeners[4].flags = ZL_LISTENER_PROXY_IN)
FAULT(tcp_listeners_must_have_different_ports, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[4].kind = ZL_LISTENER_TCP)
FAULT(a_listener_without_tls_must_not_have_a_certificate, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[0].certificate = 0)
FAULT(the_certificate_of_a_listener_must_exist, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[2].certificate = 2)
FAULT(the_prefixes_of_a_listener_must_exist, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[2].prefix_count = 2)
FAULT(an_unknown_host_flag_is_refused, ZL_SNAPSHOT_BAD_RESERVED, b.hosts[0].flags = 16)
FAULT(a_quic_listener_must_have_tls, ZL_SNAPSHOT_BAD_LISTENER, b.listeners[0].kind = ZL_LISTENER_QUIC)
FAULT(a_redirect_must_have_a_port, ZL_SNAPSHOT_BAD_HOST, b.hosts[0].redirect_port = 0)
FAULT(the_certificate_of_a_host_must_exist, ZL_SNAPSHOT_BAD_HOST, b.hosts[4].certificate = 2)
FAULT(the_certificate_of_a_host_must_not_be_a_challenge, ZL_SNAPSHOT_BAD_HOST, b.hosts[4].certificate = 1)
FAULT(client_certificates_must_have_an_authority, ZL_SNAPSHOT_BAD_HOST, b.hosts[4].authority = ZL_SNAPSHOT_NONE)
FAULT(the_minimum_tls_version_must_be_known, ZL_SNAPSHOT_BAD_HOST, b.hosts[4].min_tls = 1)
FAULT(a_passthrough_host_must_not_have_a_certificate, ZL_SNAPSHOT_BAD_HOST, b.hosts[5].certificate = 0)
FAULT(a_passthrough_host_must_have_one_route, ZL_SNAPSHOT_BAD_HOST, b.hosts[5].route_count = 0)
FAULT(a_hash_by_cookie_must_have_a_name, ZL_SNAPSHOT_BAD_SET, b.sets[0].hash_name_bytes = 0)
FAULT(a_hash_by_address_must_not_have_a_name, ZL_SNAPSHOT_BAD_SET, b.sets[0].hash_on = ZL_HASH_ON_IP)
FAULT(a_percentage_must_not_exceed_100, ZL_SNAPSHOT_BAD_SET, b.sets[0].eject_percent = 101)
FAULT(leaving_backends_must_be_in_the_section, ZL_SNAPSHOT_BAD_SET, b.sets[0].leaving_count = UINT32_MAX)
FAULT(an_unknown_endpoint_flag_is_refused, ZL_SNAPSHOT_BAD_RESERVED, b.endpoints[0].flags = 8)
FAULT(an_upstream_protocol_must_be_known, ZL_SNAPSHOT_BAD_ENDPOINT, b.endpoints[0].upstream = 3)
FAULT(a_proxy_header_version_must_be_known, ZL_SNAPSHOT_BAD_ENDPOINT, b.endpoints[0].proxy_out = 3)
FAULT(the_authority_of_an_endpoint_must_exist, ZL_SNAPSHOT_BAD_ENDPOINT, b.endpoints[0].authority = 1)
FAULT(an_endpoints_protocols_are_protocols, ZL_SNAPSHOT_BAD_ENDPOINT, b.endpoints[0].protocol_count = 3)
FAULT(a_protocol_is_of_a_backend, ZL_SNAPSHOT_BAD_PROTOCOL, b.protocols[0].backend = 3)
FAULT(a_protocols_protocol_is_known, ZL_SNAPSHOT_BAD_PROTOCOL, b.protocols[0].upstream = 3)
FAULT(a_protocols_authority_is_one, ZL_SNAPSHOT_BAD_PROTOCOL, b.protocols[1].authority = 1)
FAULT(an_unknown_protocol_flag_is_refused, ZL_SNAPSHOT_BAD_RESERVED, b.protocols[0].flags = ZL_ENDPOINT_HOLD)
FAULT(an_unknown_certificate_flag_is_refused, ZL_SNAPSHOT_BAD_RESERVED, b.certificates[0].flags = 2)
FAULT(a_certificate_must_have_a_private_key, ZL_SNAPSHOT_BAD_CERTIFICATE, b.certificates[0].private_bytes = 0)
FAULT(a_certificate_chain_must_be_in_the_strings, ZL_SNAPSHOT_BAD_CERTIFICATE, b.certificates[0].chain_offset = 65535)
FAULT(an_authority_must_not_be_empty, ZL_SNAPSHOT_BAD_AUTHORITY, b.authorities[0].pem_bytes = 0)
FAULT(a_challenge_must_have_a_known_kind, ZL_SNAPSHOT_BAD_CHALLENGE, b.challenges[0].kind = 2)
FAULT(a_challenge_must_have_a_token, ZL_SNAPSHOT_BAD_CHALLENGE, b.challenges[0].token_bytes = 0)
FAULT(the_certificate_of_a_challenge_must_exist, ZL_SNAPSHOT_BAD_CHALLENGE,
      b.challenges[1].certificate = ZL_SNAPSHOT_NONE)
FAULT(a_prefix_must_not_be_longer_than_its_address, ZL_SNAPSHOT_BAD_PREFIX, b.prefixes[0].bits = 33)
FAULT(bits_after_a_prefix_must_be_0, ZL_SNAPSHOT_BAD_PREFIX, b.prefixes[0].bits = 6)

ZL_TEST(running_out_of_memory_is_reported) {
    struct zl_snapshot_builder b;
    size_t bytes;
    zl_builder_example(&b);
    uint8_t *block = zl_builder_finish(&b, &bytes);
    for (uint64_t nth = 1; nth <= 2; nth++) {
        zl_test_fail_alloc(nth);
        ZL_EQ(zl_snapshot_check(block, bytes), ZL_SNAPSHOT_NO_MEMORY);
    }
    zl_test_fail_alloc(0);
    ZL_EQ(zl_snapshot_check(block, bytes), ZL_SNAPSHOT_GOOD);
    free(block);
}
