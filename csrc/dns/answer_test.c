/* SPDX-License-Identifier: Apache-2.0 */
#include <arpa/inet.h>
#include <stdio.h>

#include "base/test.h"
#include "dns/names_example.h"
#include "zl/err.h"

/* A reply as text: its code, then the data of each answer record; or "ask" when the query must be forwarded to a
 * resolver. */
static char shown[4096];

static void show_name(char **at, const uint8_t *name) {
    for (; *name != 0; name += 1 + *name)
        *at += sprintf(*at, "%.*s.", *name, name + 1);
}

static void show_record(char **at, uint16_t type, const uint8_t *data) {
    char text[64];
    *at += sprintf(*at, " ");
    if (type == ZL_DNS_A || type == ZL_DNS_AAAA) {
        *at += sprintf(*at, "%s", inet_ntop(type == ZL_DNS_A ? AF_INET : AF_INET6, data, text, sizeof text));
    } else if (type == ZL_DNS_SRV) {
        *at += sprintf(*at, "%u:", zl_dns_load16(data + 4));
        show_name(at, data + 6);
    } else if (type == ZL_DNS_PTR) {
        show_name(at, data);
    } else {
        *at += sprintf(*at, "type%u", type);
    }
}

static const struct zl_names_example *example = &ZL_NAMES_EXAMPLE;

static const char *query_as(const uint8_t ip[4], const char *name, uint16_t type, uint16_t udp_bytes, uint32_t turn) {
    uint8_t message[4096];
    struct zl_dns_query query;
    struct zl_names names;
    size_t bytes = zl_example_query(message, name, type, udp_bytes);
    ZL_EQ(zl_dns_query_read(&query, zl_guarded(message, bytes), bytes), ZL_DNS_NOERROR);
    ZL_EQ(zl_names_init(&names, (const void *)example), ZL_OK);
    struct zl_querier querier = zl_names_find_querier(&names, ip, 4);
    bytes = zl_names_answer(&names, querier, &query, message, query.max_answer_bytes, turn);
    zl_names_fini(&names);
    if (bytes == 0)
        return "ask";
    ZL_REQUIRE(bytes <= query.max_answer_bytes);
    char *out = shown;
    out += sprintf(out, "%d%s", message[3] & 15, (message[2] & 2) != 0 ? " cut" : "");
    size_t at = query.end;
    for (unsigned i = 0; i < zl_dns_load16(message + 6); i++) {
        uint16_t type_of = zl_dns_load16(message + at + 2);
        show_record(&out, type_of, message + at + 12);
        at += 12u + zl_dns_load16(message + at + 10);
    }
    return shown;
}

static const uint8_t SHOP[4] = {10, 200, 1, 10}, BLOG[4] = {10, 200, 1, 20}, MACHINE[4] = {10, 200, 240, 0};

static void check_reply(const uint8_t *who, const char *name, uint16_t type, const char *expected) {
    const char *found = query_as(who, name, type, 0, 0);
    if (strcmp(found, expected) != 0)
        zl_test_failed(__FILE__, __LINE__, "%s type %u: '%s', expected '%s'", name, type, found, expected);
}

ZL_TEST(the_example_is_valid) {
    ZL_REQUIRE(zl_names_check((const void *)&ZL_NAMES_EXAMPLE, ZL_NAMES_EXAMPLE_BYTES));
    ZL_REQUIRE(!zl_names_check((const void *)&ZL_NAMES_EXAMPLE, ZL_NAMES_EXAMPLE_BYTES - 1));
}

ZL_TEST(a_service_is_its_virtual_address) {
    check_reply(SHOP, "api.shop.zlayer.internal", ZL_DNS_A, "0 10.200.240.1");
    check_reply(SHOP, "API.Shop.ZLAYER.internal", ZL_DNS_A, "0 10.200.240.1");
    check_reply(SHOP, "api.shop.zlayer.internal", ZL_DNS_AAAA, "0 fd7a:6c61:7965:fff0::1");
    check_reply(SHOP, "api.shop.zlayer.internal", ZL_DNS_ANY, "0 10.200.240.1 fd7a:6c61:7965:fff0::1");
    check_reply(SHOP, "db.shop.zlayer.internal", ZL_DNS_A, "0 10.200.240.2");
}

ZL_TEST(a_name_without_the_type_is_no_error_and_a_missing_one_is) {
    check_reply(BLOG, "web.blog.zlayer.internal", ZL_DNS_AAAA, "0");
    check_reply(SHOP, "api.shop.zlayer.internal", 16, "0");
    check_reply(SHOP, "shop.zlayer.internal", ZL_DNS_A, "0");
    check_reply(SHOP, "zlayer.internal", ZL_DNS_A, "0");
    check_reply(SHOP, "zlayer.internal", ZL_DNS_SOA, "0 type6");
    check_reply(SHOP, "_tcp.api.shop.zlayer.internal", ZL_DNS_SRV, "0");
    check_reply(SHOP, "all.db.shop.zlayer.internal", ZL_DNS_A, "0");
    check_reply(SHOP, "nope.shop.zlayer.internal", ZL_DNS_A, "3");
    check_reply(SHOP, "api.nope.zlayer.internal", ZL_DNS_A, "3");
    check_reply(SHOP, "nope.zlayer.internal", ZL_DNS_A, "3");
    check_reply(SHOP, "x.all.api.shop.zlayer.internal", ZL_DNS_A, "3");
}

ZL_TEST(a_replica_that_is_not_healthy_has_only_the_name_with_its_number) {
    static struct zl_names_example changed;
    changed = ZL_NAMES_EXAMPLE;
    changed.replicas[1].number |= ZL_NAMES_REPLICA_UNHEALTHY;
    example = &changed;
    check_reply(SHOP, "all.api", ZL_DNS_A, "0 10.200.1.10");
    check_reply(SHOP, "3.api", ZL_DNS_A, "0 10.200.1.11");
    check_reply(SHOP, "11.1.200.10.in-addr.arpa", ZL_DNS_PTR, "0 3.api.shop.zlayer.internal.");
    example = &ZL_NAMES_EXAMPLE;
}

ZL_TEST(replicas_have_names_by_their_number) {
    check_reply(SHOP, "all.api.shop.zlayer.internal", ZL_DNS_A, "0 10.200.1.10 10.200.1.11");
    ZL_REQUIRE(strcmp(query_as(SHOP, "all.api.shop.zlayer.internal", ZL_DNS_A, 0, 7), "0 10.200.1.11 10.200.1.10") ==
               0);
    check_reply(SHOP, "3.api.shop.zlayer.internal", ZL_DNS_A, "0 10.200.1.11");
    check_reply(SHOP, "2.api.shop.zlayer.internal", ZL_DNS_A, "3");
    check_reply(SHOP, "03.api.shop.zlayer.internal", ZL_DNS_A, "3");
    check_reply(SHOP, "0.api.shop.zlayer.internal", ZL_DNS_A, "3");
}

ZL_TEST(endpoints_have_srv_records) {
    check_reply(SHOP, "_http._tcp.api.shop.zlayer.internal", ZL_DNS_SRV, "0 8080:api.shop.zlayer.internal.");
    check_reply(SHOP, "_stats._udp.api.shop.zlayer.internal", ZL_DNS_SRV, "0 8125:api.shop.zlayer.internal.");
    check_reply(SHOP, "_stats._tcp.api.shop.zlayer.internal", ZL_DNS_SRV, "3");
    check_reply(SHOP, "_http._tcp.api.shop.zlayer.internal", ZL_DNS_A, "0");
}

ZL_TEST(short_names_are_those_of_the_own_deployment) {
    check_reply(SHOP, "api", ZL_DNS_A, "0 10.200.240.1");
    check_reply(SHOP, "api.service", ZL_DNS_A, "0 10.200.240.1");
    check_reply(SHOP, "api.global", ZL_DNS_A, "0 10.200.240.1");
    check_reply(SHOP, "all.api", ZL_DNS_A, "0 10.200.1.10 10.200.1.11");
    check_reply(SHOP, "3.api.service", ZL_DNS_A, "0 10.200.1.11");
    check_reply(SHOP, "_http._tcp.api", ZL_DNS_SRV, "0 8080:api.shop.zlayer.internal.");
    check_reply(BLOG, "api", ZL_DNS_A, "ask");
    check_reply(BLOG, "web", ZL_DNS_A, "0 10.200.240.3");
    check_reply(MACHINE, "api", ZL_DNS_A, "ask");
    check_reply(SHOP, "example.global", ZL_DNS_A, "ask"); /* a domain on the internet */
    check_reply(SHOP, "www.api", ZL_DNS_A, "ask");
    check_reply(SHOP, "", ZL_DNS_A, "ask");
    check_reply(SHOP, "service", ZL_DNS_A, "ask");
}

ZL_TEST(reserved_names_are_not_forwarded) {
    check_reply(SHOP, "localhost", ZL_DNS_A, "0 127.0.0.1");
    check_reply(SHOP, "app.LocalHost", ZL_DNS_AAAA, "0 ::1");
    check_reply(MACHINE, "a.b.localhost", ZL_DNS_SRV, "0");
    check_reply(SHOP, "x.invalid", ZL_DNS_A, "3");
    check_reply(MACHINE, "invalid", ZL_DNS_A, "3");
    check_reply(SHOP, "localhost.example", ZL_DNS_A, "ask");
}

ZL_TEST(what_a_container_may_not_reach_does_not_exist_for_it) {
    check_reply(BLOG, "api.shop.zlayer.internal", ZL_DNS_A, "3");
    check_reply(BLOG, "all.api.shop.zlayer.internal", ZL_DNS_A, "3");
    check_reply(BLOG, "1.240.200.10.in-addr.arpa", ZL_DNS_PTR, "3");
    check_reply(SHOP, "web.blog.zlayer.internal", ZL_DNS_A, "0 10.200.240.3"); /* the service is open to the cluster */
    check_reply(SHOP, "_http._tcp.web.blog.zlayer.internal", ZL_DNS_SRV, "0 80:web.blog.zlayer.internal.");
    check_reply(SHOP, "_admin._tcp.web.blog.zlayer.internal", ZL_DNS_SRV, "3");
    check_reply(SHOP, "all.web.blog.zlayer.internal", ZL_DNS_A,
                "3"); /* the names of its replicas are not open to the cluster */
    check_reply(SHOP, "1.web.blog.zlayer.internal", ZL_DNS_A, "3");
    check_reply(MACHINE, "all.web.blog.zlayer.internal", ZL_DNS_A, "0 10.200.1.20");
    check_reply(MACHINE, "api.shop.zlayer.internal", ZL_DNS_A, "0 10.200.240.1");
}

ZL_TEST(addresses_have_names) {
    check_reply(SHOP, "1.240.200.10.in-addr.arpa", ZL_DNS_PTR, "0 api.shop.zlayer.internal.");
    check_reply(SHOP, "11.1.200.10.in-addr.arpa", ZL_DNS_PTR, "0 3.api.shop.zlayer.internal.");
    check_reply(SHOP, "11.1.200.10.in-addr.arpa", ZL_DNS_A, "0");
    check_reply(SHOP, "99.1.200.10.in-addr.arpa", ZL_DNS_PTR, "3");
    check_reply(SHOP, "1.2.0.192.in-addr.arpa", ZL_DNS_PTR, "ask");
    check_reply(SHOP, "200.10.in-addr.arpa", ZL_DNS_PTR, "ask");
    check_reply(SHOP, "b.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.1.0.0.0.5.6.9.7.1.6.c.6.a.7.d.f.ip6.arpa", ZL_DNS_PTR,
                "0 3.api.shop.zlayer.internal.");
}

ZL_TEST(a_container_that_is_not_in_the_table_yet_is_unknown) {
    static const uint8_t NEW[4] = {10, 200, 1, 99};
    struct zl_names names;
    ZL_EQ(zl_names_init(&names, (const void *)&ZL_NAMES_EXAMPLE), ZL_OK);
    ZL_EQ(zl_names_find_querier(&names, NEW, 4).kind, ZL_QUERIER_UNKNOWN);
    ZL_EQ(zl_names_find_querier(&names, MACHINE, 4).kind, ZL_QUERIER_MACHINE);
    ZL_EQ(zl_names_find_querier(&names, SHOP, 4).kind, ZL_QUERIER_CONTAINER);
    ZL_EQ(zl_names_find_querier(&names, ZL_NAMES_EXAMPLE.clients[1].address6, 6).client->deployment, 1);
    zl_names_fini(&names);
}

ZL_TEST(an_alias_may_have_dots_and_an_enclosed_client_asks_no_resolver) {
    struct zl_names_example changed = ZL_NAMES_EXAMPLE;
    memcpy(changed.strings + changed.services[0].name_offset, "a\1b", 3);
    changed.clients[0].networks[0] |= ZL_NAMES_CLIENT_ENCLOSED;
    ZL_REQUIRE(zl_names_check((const void *)&changed, ZL_NAMES_EXAMPLE_BYTES));
    example = &changed;
    check_reply(SHOP, "A.b", ZL_DNS_A, "0 10.200.240.1");
    check_reply(BLOG, "a.b", ZL_DNS_A, "ask");
    ZL_REQUIRE(query_as(SHOP, "example.com", ZL_DNS_A, 0, 0)[0] == '3');
    example = &ZL_NAMES_EXAMPLE;
}

ZL_TEST(only_containers_get_the_addresses_of_an_own_host_and_only_those_of_its_version) {
    struct zl_names_example changed = ZL_NAMES_EXAMPLE;
    memcpy(changed.strings + 16, "_hosts4", 7);
    changed.deployments[1] = (struct zl_names_deployment){16, 7};
    memcpy(changed.strings + changed.services[2].name_offset, "a\1b", 3);
    ZL_REQUIRE(zl_names_check((const void *)&changed, ZL_NAMES_EXAMPLE_BYTES));
    example = &changed;
    check_reply(SHOP, "A.b", ZL_DNS_A, "0 10.200.1.20");
    check_reply(SHOP, "a.b", ZL_DNS_AAAA, "ask");
    check_reply(SHOP, "a.b", 15, "ask"); /* MX */
    check_reply(SHOP, "x.a.b", ZL_DNS_A, "ask");
    check_reply(MACHINE, "a.b", ZL_DNS_A, "ask");
    changed.services[2].replica_count = 0;
    check_reply(SHOP, "a.b", ZL_DNS_A, "0");
    changed.clients[0].networks[0] |= ZL_NAMES_CLIENT_ENCLOSED;
    check_reply(SHOP, "a.b", ZL_DNS_A, "3");
    example = &ZL_NAMES_EXAMPLE;
}

/* Build a section of one deployment with one service of `count` replicas. */
static uint8_t *many_replicas(uint32_t count, size_t *bytes) {
    struct zl_names_header header = {.version = ZL_NAMES_VERSION, .deployment_count = 1, .service_count = 1};
    struct zl_names_deployment deployment = {0, 1};
    struct zl_names_service service = {.name_bytes = 1, .replica_count = count, .address4 = {10, 0, 0, 1}};
    header.replica_count = count;
    header.string_bytes = 1;
    *bytes = sizeof header + sizeof deployment + sizeof service + count * sizeof(struct zl_names_replica) + 1;
    uint8_t *section = calloc(1, *bytes), *at = section;
    memcpy(at, &header, sizeof header);
    memcpy(at += sizeof header, &deployment, sizeof deployment);
    memcpy(at += sizeof deployment, &service, sizeof service);
    at += sizeof service;
    for (uint32_t i = 0; i < count; i++, at += sizeof(struct zl_names_replica)) {
        struct zl_names_replica replica = {.number = i + 1, .address4 = {10, 1, (uint8_t)(i >> 8), (uint8_t)i}};
        memcpy(at, &replica, sizeof replica);
    }
    *at = 'a';
    return section;
}

ZL_TEST(records_that_do_not_fit_are_omitted_and_the_answer_is_marked) {
    size_t section_bytes;
    uint8_t *section = many_replicas(200, &section_bytes), message[8192];
    struct zl_names names;
    struct zl_dns_query query;
    ZL_REQUIRE(zl_names_check(section, section_bytes));
    ZL_EQ(zl_names_init(&names, section), ZL_OK);
    struct zl_querier machine = {ZL_QUERIER_MACHINE, NULL};
    static const struct {
        uint16_t udp_bytes;
        size_t max_bytes, answers;
        bool is_cut;
    } CASES[] = {
        {0, 0, 29, true}, {1232, 0, 73, true}, {4096, 0, 73, true}, {100, 0, 28, true}, {0, 65535, 200, false}};
    for (size_t i = 0; i < sizeof CASES / sizeof *CASES; i++) {
        size_t bytes = zl_example_query(message, "all.a.a.zlayer.internal", ZL_DNS_A, CASES[i].udp_bytes);
        ZL_EQ(zl_dns_query_read(&query, message, bytes), ZL_DNS_NOERROR);
        size_t max_bytes = CASES[i].max_bytes != 0 ? CASES[i].max_bytes : query.max_answer_bytes;
        bytes = zl_names_answer(&names, machine, &query, message, max_bytes, 0);
        ZL_REQUIRE(bytes <= max_bytes);
        ZL_EQ(zl_dns_load16(message + 6), CASES[i].answers);
        ZL_EQ((message[2] & 2) != 0, CASES[i].is_cut);
        ZL_EQ(message[11], CASES[i].udp_bytes != 0);
    }
    zl_names_fini(&names);
    free(section);
}

ZL_TEST(an_empty_table_has_only_the_zone) {
    uint8_t message[512];
    struct zl_names names;
    struct zl_dns_query query;
    struct zl_querier machine = {ZL_QUERIER_MACHINE, NULL};
    ZL_EQ(zl_names_init(&names, NULL), ZL_OK);
    size_t bytes = zl_example_query(message, "api.shop.zlayer.internal", ZL_DNS_A, 0);
    ZL_EQ(zl_dns_query_read(&query, message, bytes), ZL_DNS_NOERROR);
    ZL_REQUIRE(zl_names_answer(&names, machine, &query, message, 512, 0) > 0);
    ZL_EQ(message[3] & 15, ZL_DNS_NXDOMAIN);
    zl_names_fini(&names);
}

ZL_TEST(a_failed_allocation_is_an_error) {
    struct zl_names names;
    zl_test_fail_alloc(1);
    ZL_EQ(zl_names_init(&names, (const void *)&ZL_NAMES_EXAMPLE), ZL_ENOMEM);
    zl_names_fini(&names);
}
