/* SPDX-License-Identifier: Apache-2.0 */
#include "base/test.h"
#include "proxy/layer4/source.h"

static const struct zl_names_header HEADER = {.overlay4 = {10, 200}, .overlay4_bits = 16};
static const struct zl_names NAMES = {.header = &HEADER};
static const struct zl_snapshot_backend LOCAL = {.flags = ZL_BACKEND_TRANSPARENT}, REMOTE = {0};

#define IP4(...) (&(struct zl_address){.family = 4, .ip = {__VA_ARGS__}})

static bool is_kept(const struct zl_names *names, const struct zl_snapshot_backend *backend,
                    const struct zl_address *client) {
    struct zl_source source = zl_source_of_public_client(names, backend, client);
    ZL_EQ(source.dscp, ZL_DSCP_PUBLIC);
    return source.ip == client->ip;
}

ZL_TEST(a_backend_on_this_node_sees_the_address_of_an_outside_client) {
    ZL_EQ(is_kept(&NAMES, &LOCAL, IP4(198, 51, 100, 7)), true);
    ZL_EQ(is_kept(&NAMES, &LOCAL, IP4(10, 201, 0, 7)), true);
    ZL_EQ(is_kept(&NAMES, &REMOTE, IP4(198, 51, 100, 7)), false);
}

ZL_TEST(addresses_to_which_no_answer_would_return_are_not_kept) {
    ZL_EQ(is_kept(&NAMES, &LOCAL, IP4(127, 0, 0, 1)), false);
    ZL_EQ(is_kept(&NAMES, &LOCAL, IP4(0, 0, 0, 0)), false);
    ZL_EQ(is_kept(&NAMES, &LOCAL, IP4(224, 0, 0, 1)), false);
    ZL_EQ(is_kept(&NAMES, &LOCAL, IP4(10, 200, 1, 5)), false);
    ZL_EQ(is_kept(&NAMES, &LOCAL, &(struct zl_address){.family = 6, .ip = {0x20, 0x01, 0x0d, 0xb8}}), false);
}

ZL_TEST(no_address_is_kept_while_those_of_containers_are_unknown) {
    ZL_EQ(is_kept(&(struct zl_names){0}, &LOCAL, IP4(198, 51, 100, 7)), false);
}
