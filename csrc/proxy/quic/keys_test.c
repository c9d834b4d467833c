/* SPDX-License-Identifier: Apache-2.0 */
/* The vectors are those of RFC 9001, appendix A. */
#include "proxy/quic/keys.h"

#include <openssl/crypto.h>

#include "base/test.h"
#include "proxy/quic/quic.h"
#include "zl/err.h"

#define MOST_BYTES 160

static const ngtcp2_cid ID = {8, {0x83, 0x94, 0xc8, 0xf0, 0x3e, 0x51, 0x57, 0x08}};

struct rig {
    struct zl_tls_crypto tls;
    struct zl_quic_crypto crypto;
    struct zl_quic_keys open, seal;
};

static void rig_open(struct rig *r) {
    *r = (struct rig){0};
    ZL_REQUIRE(zl_tls_crypto_init(&r->tls) == ZL_OK && zl_quic_crypto_init(&r->crypto, &r->tls));
}

static void rig_close(struct rig *r) {
    zl_quic_keys_free(&r->open);
    zl_quic_keys_free(&r->seal);
    zl_quic_crypto_fini(&r->crypto);
    zl_tls_crypto_fini(&r->tls);
}

static struct zl_str from_hex(uint8_t out[MOST_BYTES], const char *hex) {
    size_t bytes;
    ZL_EQ(OPENSSL_hexstr2buf_ex(out, MOST_BYTES, &bytes, hex, 0), 1);
    return zl_str_of(out, bytes);
}

ZL_TEST(the_self_test_passes) { ZL_REQUIRE(zl_quic_selftest()); }

ZL_TEST(the_servers_initial_packet_is_that_of_the_rfc) {
    uint8_t head_bytes[MOST_BYTES], plain_bytes[MOST_BYTES], expected[MOST_BYTES], sealed[MOST_BYTES];
    struct rig r;
    rig_open(&r);
    ZL_REQUIRE(zl_quic_keys_derive_initial(&r.crypto, &ID, &r.open, &r.seal));
    struct zl_str head = from_hex(head_bytes, "c1000000010008f067a5502a4262b50040750001");
    struct zl_str plain =
        from_hex(plain_bytes, "02000000000600405a020000560303eefce7f7b37ba1d1632e96677825ddf73988cfc798"
                              "25df566dc5430b9a045a1200130100002e00330024001d00209d3c940d89690b84d08a60"
                              "993c144eca684d1081287c834d5311bcf32bb9da1a002b00020304");
    r.seal.iv[ZL_QUIC_IV_BYTES - 1] ^= 1; /* the packet's number */
    ZL_EQ(zl_quic_seal(sealed, NULL, &r.seal.packet, plain.ptr, plain.len, r.seal.iv, ZL_QUIC_IV_BYTES, head.ptr,
                       head.len),
          0);
    ZL_EQ_BYTES(zl_str_of(sealed, 18), from_hex(expected, "5a482cd0991cd25b0aac406a5816b6394100"));
    ZL_EQ_BYTES(zl_str_of(sealed + plain.len, ZL_QUIC_TAG_BYTES),
                from_hex(expected, "3d20398c276456cbc42158407dd074ee"));
    rig_close(&r);
}

ZL_TEST(a_key_update_gives_the_secret_of_the_rfc) {
    uint8_t secret[MOST_BYTES], expected[MOST_BYTES], next[32];
    struct rig r;
    rig_open(&r);
    from_hex(secret, "9ac312a7f877468ebe69422748ad00a15443f18203a07d6060f688f30f21632b");
    ZL_REQUIRE(
        zl_quic_keys_update(&r.crypto, ZL_TLS_CHACHA20_POLY1305_SHA256, secret, true, next, &r.seal.packet, r.seal.iv));
    ZL_EQ_BYTES(zl_str_of(next, sizeof next),
                from_hex(expected, "1223504755036d556342ee9361d253421a826c9ecdf3c7148684b36b714881f9"));
    rig_close(&r);
}

ZL_TEST(a_packet_with_any_changed_bit_is_refused) {
    static const uint8_t SECRET[ZL_TLS_SECRET_MAX] = {1};
    for (uint8_t suite = 0; suite < ZL_TLS_SUITES; suite++) {
        uint8_t packet[4 + 5 + ZL_QUIC_TAG_BYTES] = "head", plain[5];
        struct rig r;
        rig_open(&r);
        ZL_REQUIRE(zl_quic_keys_derive(&r.crypto, suite, SECRET, true, &r.seal) &&
                   zl_quic_keys_derive(&r.crypto, suite, SECRET, false, &r.open));
        ZL_EQ(zl_quic_seal(packet + 4, NULL, &r.seal.packet, (const uint8_t *)"plain", 5, r.seal.iv, ZL_QUIC_IV_BYTES,
                           packet, 4),
              0);
        for (size_t bit = 0; bit < 8 * sizeof packet; bit++) {
            packet[bit / 8] ^= (uint8_t)(1u << bit % 8);
            ZL_EQ(zl_quic_open(plain, NULL, &r.open.packet, packet + 4, sizeof packet - 4, r.open.iv, ZL_QUIC_IV_BYTES,
                               packet, 4),
                  NGTCP2_ERR_DECRYPT);
            packet[bit / 8] ^= (uint8_t)(1u << bit % 8);
        }
        ZL_EQ(zl_quic_open(plain, NULL, &r.open.packet, packet + 4, sizeof packet - 4, r.open.iv, ZL_QUIC_IV_BYTES,
                           packet, 4),
              0);
        ZL_EQ_STR(zl_str_of(plain, sizeof plain), "plain");
        rig_close(&r);
    }
}

ZL_TEST(each_allocation_of_the_initial_keys_may_fail) {
    for (uint64_t nth = 1; nth <= 4; nth++) {
        struct rig r;
        rig_open(&r);
        zl_test_fail_alloc(nth);
        ZL_REQUIRE(!zl_quic_keys_derive_initial(&r.crypto, &ID, &r.open, &r.seal));
        rig_close(&r);
    }
}
