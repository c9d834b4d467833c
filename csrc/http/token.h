/* SPDX-License-Identifier: Apache-2.0 */
/* Classifies characters according to RFC 9110 and RFC 3986 in one table, and has the scans that all parsers use. */
#ifndef ZL_HTTP_TOKEN_H
#define ZL_HTTP_TOKEN_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __SSE2__
#include <emmintrin.h>
#endif

#include "base/str.h"

#define ZL_CHAR_TOKEN  1u  /* tchar, RFC 9110 §5.6.2 */
#define ZL_CHAR_VALUE  2u  /* HTAB, SP, VCHAR, obs-text: RFC 9110 §5.5 */
#define ZL_CHAR_TARGET 4u  /* 0x21 … 0x7e except '#', since a fragment is never sent */
#define ZL_CHAR_HOST   8u  /* letters, digits, '-', '.', '_' */
#define ZL_CHAR_HEX    16u /* RFC 5234 HEXDIG, both cases */
#define ZL_CHAR_RISK   32u /* '.', '%', '\': a path that contains one must be checked by zl_path_check */
#define ZL_CHAR_DIGIT  64u
#define ZL_CHAR_HIGH   128u /* 0x80 … 0xff: not allowed in a URI, but some clients send them in targets */

extern const uint8_t zl_char_class[256];

static inline bool zl_char_is(uint8_t c, unsigned class) { return (zl_char_class[c] & class) != 0; }

/* Return the first byte in [p, end) that is not in the class, or end. */
static inline const uint8_t *zl_skip(const uint8_t *p, const uint8_t *end, unsigned class) {
    while (p < end && zl_char_is(*p, class))
        p++;
    return p;
}

#ifdef __SSE2__
/* Set the bytes of the result for which `bytes` has a value from `first` to `last`. */
static inline __m128i zl_bytes_between(__m128i bytes, uint8_t first, uint8_t last) {
    __m128i above_first = _mm_sub_epi8(bytes, _mm_set1_epi8((char)first));
    return _mm_cmpeq_epi8(_mm_min_epu8(above_first, _mm_set1_epi8((char)(last - first))), above_first);
}
#endif

/* Return the first byte in [p, end) that is not allowed in a token, or end. With SSE2, letters and '-' are skipped 16
 * at a time: the processor mispredicts the end of a loop over single bytes for nearly every name. */
static inline const uint8_t *zl_skip_token(const uint8_t *p, const uint8_t *end) {
#ifdef __SSE2__
    for (int count = 16; count == 16 && end - p >= 16; p += count) {
        __m128i bytes = _mm_loadu_si128((const void *)p);
        __m128i letters = zl_bytes_between(_mm_or_si128(bytes, _mm_set1_epi8(0x20)), 'a', 'z');
        int usual = _mm_movemask_epi8(_mm_or_si128(letters, _mm_cmpeq_epi8(bytes, _mm_set1_epi8('-'))));
        count = __builtin_ctz(~(unsigned)usual);
    }
#endif
    return zl_skip(p, end, ZL_CHAR_TOKEN);
}

/* Return the first byte in [p, end) that is not allowed in a field value (control characters except HTAB, and DEL), or
 * end. Compares 16 or 8 bytes at a time, since values are the largest part of a head. */
static inline const uint8_t *zl_skip_value(const uint8_t *p, const uint8_t *end) {
    const uint64_t ones = UINT64_C(0x0101010101010101), high = UINT64_C(0x8080808080808080);
#ifdef __SSE2__
    for (; end - p >= 16; p += 16) {
        __m128i bytes = _mm_loadu_si128((const void *)p);
        __m128i controls = _mm_or_si128(zl_bytes_between(bytes, 0, 0x1f), _mm_cmpeq_epi8(bytes, _mm_set1_epi8(0x7f)));
        int refused = _mm_movemask_epi8(_mm_andnot_si128(_mm_cmpeq_epi8(bytes, _mm_set1_epi8('\t')), controls));
        if (refused != 0)
            return p + __builtin_ctz((unsigned)refused);
    }
#endif
    while (end - p >= 8) {
        uint64_t x, del;
        memcpy(&x, p, sizeof x);
        del = x ^ (ones * 0x7f);
        /* the usual bit tricks for "has a byte less than n" and "has a zero byte": correct up to the first match */
        uint64_t hit = (((x - ones * 0x20) & ~x) | ((del - ones) & ~del)) & high;
        if (hit == 0) {
            p += 8;
            continue;
        }
#if __BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__
        p += __builtin_ctzll(hit) / 8;
#else
        p = zl_skip(p, end, ZL_CHAR_VALUE); /* the match is within 8 bytes, or is an HTAB */
        if (p == end)
            return p;
#endif
        if (!zl_char_is(*p, ZL_CHAR_VALUE))
            return p;
        p++; /* an HTAB */
    }
    return zl_skip(p, end, ZL_CHAR_VALUE);
}

/* Return whether the string is one token. */
static inline bool zl_is_token(struct zl_str s) {
    return s.len > 0 && zl_skip(s.ptr, s.ptr + s.len, ZL_CHAR_TOKEN) == s.ptr + s.len;
}

/* Return the value of a hex digit. Only for bytes of ZL_CHAR_HEX. */
static inline uint8_t zl_hex_value(uint8_t c) { return (uint8_t)(c <= '9' ? c - '0' : (c | 0x20) - 'a' + 10); }

#endif
