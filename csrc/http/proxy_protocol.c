/* SPDX-License-Identifier: Apache-2.0 */
/* Reads and writes the PROXY protocol: a line of text (version 1), or a binary block with optional TLVs (version 2). A
 * byte that fits neither signature is refused at once, instead of waiting for more input from a client of another
 * protocol. */
#include "http/proxy_protocol.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>

#include "base/assert.h"
#include "zl/err.h"

static const uint8_t SIGNATURE[12] = {'\r', '\n', '\r', '\n', 0, '\r', '\n', 'Q', 'U', 'I', 'T', '\n'};
static const char WORD[] = "PROXY ";

enum { HEAD_BYTES = 16, ADDRESSES_4 = 12, ADDRESSES_6 = 36, TLV_HEAD_BYTES = 3 };
enum { COMMAND_LOCAL = 0, COMMAND_PROXY = 1 };
enum { FAMILY_NONE = 0, FAMILY_4 = 1, FAMILY_6 = 2, FAMILY_UNIX = 3 };
enum { TRANSPORT_STREAM = 1, TRANSPORT_DATAGRAM = 2 };
enum { TLV_CRC32C = 3 };

static uint16_t load16(const uint8_t *at) { return (uint16_t)(at[0] << 8 | at[1]); }

static void store16(uint8_t *at, uint16_t value) {
    at[0] = (uint8_t)(value >> 8);
    at[1] = (uint8_t)value;
}

/* RFC 3720 appendix B.4, reflected polynomial 0x82f63b78, four bits at a time, which is enough for headers of about a
 * hundred bytes. */
static uint32_t crc32c_add(uint32_t crc, const uint8_t *in, size_t bytes) {
    static const uint32_t NIBBLE[16] = {0x00000000, 0x105ec76f, 0x20bd8ede, 0x30e349b1, 0x417b1dbc, 0x5125dad3,
                                        0x61c69362, 0x7198540d, 0x82f63b78, 0x92a8fc17, 0xa24bb5a6, 0xb21572c9,
                                        0xc38d26c4, 0xd3d3e1ab, 0xe330a81a, 0xf36e6f75};
    for (size_t i = 0; i < bytes; i++) {
        crc ^= in[i];
        crc = crc >> 4 ^ NIBBLE[crc & 15];
        crc = crc >> 4 ^ NIBBLE[crc & 15];
    }
    return crc;
}

/* Return the checksum of the whole header, with the four bytes at `field` as 0 (§2.2.4). */
static uint32_t compute_checksum(const uint8_t *in, size_t bytes, const uint8_t *field) {
    static const uint8_t ZERO[4];
    size_t before = (size_t)(field - in);
    uint32_t crc = crc32c_add(UINT32_MAX, in, before);
    crc = crc32c_add(crc, ZERO, sizeof ZERO);
    return ~crc32c_add(crc, field + 4, bytes - before - 4);
}

/* Take the next word of the line, which ends at one space or at the end of the line. Returns false when there is none.
 */
static bool next_word(struct zl_str *rest, struct zl_str *word) {
    if (rest->ptr == NULL)
        return false;
    const uint8_t *space = memchr(rest->ptr, ' ', rest->len);
    word->ptr = rest->ptr;
    word->len = space != NULL ? (size_t)(space - rest->ptr) : rest->len;
    *rest = space != NULL ? zl_str_of(space + 1, rest->len - word->len - 1) : (struct zl_str){0};
    return word->len > 0;
}

/* glibc's inet_pton(3) refuses what §2.1 forbids: leading zeros, other than four numbers, two double colons. */
static bool parse_ip(struct zl_str word, uint8_t family, uint8_t ip[16]) {
    char text[INET6_ADDRSTRLEN];
    if (word.len >= sizeof text || memchr(word.ptr, '\0', word.len) != NULL)
        return false;
    memcpy(text, word.ptr, word.len);
    text[word.len] = '\0';
    return inet_pton(family == 4 ? AF_INET : AF_INET6, text, ip) == 1;
}

static bool parse_port(struct zl_str word, uint16_t *port) {
    uint32_t value = 0;
    if (word.len > 5 || (word.len > 1 && word.ptr[0] == '0'))
        return false;
    for (size_t i = 0; i < word.len; i++) {
        if (word.ptr[i] < '0' || word.ptr[i] > '9')
            return false;
        value = value * 10 + (uint32_t)(word.ptr[i] - '0');
    }
    *port = (uint16_t)value;
    return value <= UINT16_MAX;
}

static int parse_line(struct zl_proxy_protocol *p, struct zl_str line) {
    struct zl_str kind, source, destination, source_port, destination_port;
    if (!next_word(&line, &kind))
        return ZL_EPROTO;
    if (zl_str_eq(kind, ZL_STR("UNKNOWN")))
        return ZL_OK; /* §2.1: the rest of the line must be ignored */
    if (zl_str_eq(kind, ZL_STR("TCP4")))
        p->family = 4;
    else if (zl_str_eq(kind, ZL_STR("TCP6")))
        p->family = 6;
    else
        return ZL_EPROTO;
    if (!next_word(&line, &source) || !next_word(&line, &destination) || !next_word(&line, &source_port) ||
        !next_word(&line, &destination_port) || line.ptr != NULL)
        return ZL_EPROTO;
    bool is_good = parse_ip(source, p->family, p->source.ip) && parse_ip(destination, p->family, p->destination.ip) &&
                   parse_port(source_port, &p->source.port) && parse_port(destination_port, &p->destination.port);
    return is_good ? ZL_OK : ZL_EPROTO;
}

static int parse_v1(struct zl_proxy_protocol *p, const uint8_t *in, size_t in_bytes) {
    size_t word_bytes = sizeof WORD - 1;
    size_t seen = in_bytes < word_bytes ? in_bytes : word_bytes;
    if (memcmp(in, WORD, seen) != 0)
        return ZL_EPROTO;
    size_t max_bytes = in_bytes < ZL_PROXY_PROTOCOL_V1_MAX ? in_bytes : ZL_PROXY_PROTOCOL_V1_MAX;
    const uint8_t *end = memchr(in, '\r', max_bytes);
    if (memchr(in, '\n', end != NULL ? (size_t)(end - in) : max_bytes) != NULL)
        return ZL_EPROTO;
    if (end == NULL || end + 1 == in + max_bytes)
        return max_bytes < ZL_PROXY_PROTOCOL_V1_MAX ? 0 : ZL_EPROTO;
    if (end[1] != '\n')
        return ZL_EPROTO;
    p->version = 1;
    int error = parse_line(p, zl_str_of(in + word_bytes, (size_t)(end - in) - word_bytes));
    return error != ZL_OK ? error : (int)(end + 2 - in);
}

/* The TLVs must fill the rest of the header exactly. Only the checksum must be verified (§2.2.4). */
static int check_tlvs(const uint8_t *in, size_t bytes, size_t at) {
    while (at < bytes) {
        if (bytes - at < TLV_HEAD_BYTES)
            return ZL_EPROTO;
        size_t value = at + TLV_HEAD_BYTES, value_bytes = load16(in + at + 1);
        if (value_bytes > bytes - value)
            return ZL_EPROTO;
        if (in[at] == TLV_CRC32C) {
            if (value_bytes != 4)
                return ZL_EPROTO;
            uint32_t told = (uint32_t)load16(in + value) << 16 | load16(in + value + 2);
            if (told != compute_checksum(in, bytes, in + value))
                return ZL_EPROTO;
        }
        at = value + value_bytes;
    }
    return ZL_OK;
}

static void read_addresses(struct zl_proxy_protocol *p, const uint8_t *at, size_t ip_bytes) {
    memcpy(p->source.ip, at, ip_bytes);
    memcpy(p->destination.ip, at + ip_bytes, ip_bytes);
    p->source.port = load16(at + 2 * ip_bytes);
    p->destination.port = load16(at + 2 * ip_bytes + 2);
}

static int parse_v2(struct zl_proxy_protocol *p, const uint8_t *in, size_t in_bytes) {
    size_t seen = in_bytes < sizeof SIGNATURE ? in_bytes : sizeof SIGNATURE;
    if (memcmp(in, SIGNATURE, seen) != 0)
        return ZL_EPROTO;
    if (in_bytes < HEAD_BYTES)
        return 0;
    uint8_t command = in[12] & 15, family = in[13] >> 4, transport = in[13] & 15;
    size_t bytes = HEAD_BYTES + (size_t)load16(in + 14);
    if (in[12] >> 4 != 2 || command > COMMAND_PROXY)
        return ZL_EPROTO;
    if (command == COMMAND_PROXY && (family > FAMILY_UNIX || transport > TRANSPORT_DATAGRAM))
        return ZL_EPROTO; /* §2.2: unassigned values must be refused */
    size_t addresses = family == FAMILY_4 ? ADDRESSES_4 : family == FAMILY_6 ? ADDRESSES_6 : 0;
    if (command == COMMAND_PROXY && bytes < HEAD_BYTES + addresses)
        return ZL_EPROTO;
    if (bytes > ZL_PROXY_PROTOCOL_MAX)
        return ZL_ETOOBIG;
    if (in_bytes < bytes)
        return 0;
    p->version = 2;
    if (command == COMMAND_LOCAL || addresses == 0 || transport == 0)
        return (int)bytes; /* without an IP address, the whole header is skipped */
    p->family = family == FAMILY_4 ? 4 : 6;
    p->is_datagram = transport == TRANSPORT_DATAGRAM;
    read_addresses(p, in + HEAD_BYTES, p->family == 4 ? 4 : 16);
    int error = check_tlvs(in, bytes, HEAD_BYTES + addresses);
    return error != ZL_OK ? error : (int)bytes;
}

int zl_proxy_protocol_parse(struct zl_proxy_protocol *p, const uint8_t *in, size_t in_bytes) {
    *p = (struct zl_proxy_protocol){0};
    if (in_bytes == 0)
        return 0;
    int taken = in[0] == SIGNATURE[0] ? parse_v2(p, in, in_bytes) : parse_v1(p, in, in_bytes);
    if (taken <= 0)
        *p = (struct zl_proxy_protocol){0};
    return taken;
}

static size_t write_v1(const struct zl_proxy_protocol *p, uint8_t *out) {
    char source[INET6_ADDRSTRLEN], destination[INET6_ADDRSTRLEN];
    int family = p->family == 4 ? AF_INET : AF_INET6;
    int bytes;
    if (p->family == 0 || inet_ntop(family, p->source.ip, source, sizeof source) == NULL ||
        inet_ntop(family, p->destination.ip, destination, sizeof destination) == NULL)
        bytes = snprintf((char *)out, ZL_PROXY_PROTOCOL_OUT, "PROXY UNKNOWN\r\n");
    else
        bytes = snprintf((char *)out, ZL_PROXY_PROTOCOL_OUT, "PROXY TCP%u %s %s %u %u\r\n", p->family, source,
                         destination, p->source.port, p->destination.port);
    ZL_ASSERT(bytes, >, 0);
    ZL_ASSERT(bytes, <=, (int)ZL_PROXY_PROTOCOL_V1_MAX);
    return (size_t)bytes;
}

static size_t write_v2(const struct zl_proxy_protocol *p, uint8_t *out) {
    size_t ip_bytes = p->family == 4 ? 4 : 16;
    memcpy(out, SIGNATURE, sizeof SIGNATURE);
    out[12] = 2 << 4 | (p->family == 0 ? COMMAND_LOCAL : COMMAND_PROXY);
    if (p->family == 0) {
        memset(out + 13, 0, 3);
        return HEAD_BYTES;
    }
    uint8_t transport = p->is_datagram ? TRANSPORT_DATAGRAM : TRANSPORT_STREAM;
    out[13] = (uint8_t)((p->family == 4 ? FAMILY_4 : FAMILY_6) << 4 | transport);
    store16(out + 14, (uint16_t)(2 * ip_bytes + 4));
    memcpy(out + HEAD_BYTES, p->source.ip, ip_bytes);
    memcpy(out + HEAD_BYTES + ip_bytes, p->destination.ip, ip_bytes);
    store16(out + HEAD_BYTES + 2 * ip_bytes, p->source.port);
    store16(out + HEAD_BYTES + 2 * ip_bytes + 2, p->destination.port);
    return HEAD_BYTES + 2 * ip_bytes + 4;
}

size_t zl_proxy_protocol_write(const struct zl_proxy_protocol *p, uint8_t out[ZL_PROXY_PROTOCOL_OUT]) {
    return p->version == 1 ? write_v1(p, out) : write_v2(p, out);
}
