/* SPDX-License-Identifier: Apache-2.0 */
#include "proxy/cache/policy.h"

#include <stdio.h>

#include "base/test.h"
#include "proxy/cache/head.h"
#include "proxy/cache/key.h"

#define NOW_S 784111777
#define NOW   "Sun, 06 Nov 1994 08:49:37 GMT"

static void parse(struct zl_response *r, const char *fields) {
    char head[512];
    size_t bytes = (size_t)snprintf(head, sizeof head, "HTTP/1.1 200 OK\r\n%s\r\n\r\n", fields);
    ZL_REQUIRE(zl_response_parse(r, zl_guarded(head, bytes), bytes, ZL_METHOD_GET, &zl_cache_head_limits) > 0);
}

static struct zl_cache_terms terms_of(const char *fields) {
    const struct zl_cache_circumstances circumstances = {.stale_s = 3600, .now_s = NOW_S, .delay_ms = 250};
    struct zl_response r;
    struct zl_cache_terms terms;
    parse(&r, fields);
    ZL_EQ(zl_cache_judge(&r, &circumstances, &terms), ZL_CACHE_STORED);
    return terms;
}

ZL_TEST(the_lifetime_comes_from_the_most_specific_source) {
    ZL_EQ(terms_of("Cache-Control: max-age=5, s-maxage=6\r\nExpires: 0").lifetime_s, 6);
    ZL_EQ(terms_of("Cache-Control: s-maxage=5\r\nCDN-Cache-Control: max-age=7").lifetime_s, 7);
    ZL_EQ(terms_of("Expires: " NOW "\r\nDate: Sun, 06 Nov 1994 08:48:37 GMT").lifetime_s, 60);
    ZL_EQ(terms_of("Expires: 0\r\nETag: \"a\"").lifetime_s, 0);
    ZL_EQ(terms_of("Cache-Control: max-age=5, no-cache\r\nETag: \"a\"").lifetime_s, 0);
}

ZL_TEST(the_first_age_is_the_larger_of_the_given_and_the_apparent_one) {
    ZL_EQ(terms_of("Cache-Control: max-age=5\r\nAge: 3, 9\r\nDate: " NOW).first_age_ms, 3250);
    ZL_EQ(terms_of("Cache-Control: max-age=5\r\nAge: 3\r\nDate: Sun, 06 Nov 1994 08:48:37 GMT").first_age_ms, 60000);
    ZL_EQ(terms_of("Cache-Control: max-age=5\r\nAge: -3\r\nDate: Sun, 06 Nov 2094 08:48:37 GMT").first_age_ms, 250);
}

ZL_TEST(the_app_decides_how_long_expired_responses_answer) {
    ZL_EQ(terms_of("Cache-Control: max-age=5").outage_s, 3600);
    ZL_EQ(terms_of("Cache-Control: max-age=5").error_s, 0);
    ZL_EQ(terms_of("Cache-Control: max-age=5, stale-if-error=7").outage_s, 7);
    ZL_EQ(terms_of("Cache-Control: max-age=0\r\nETag: \"a\"").outage_s, 0);
    ZL_EQ(terms_of("Cache-Control: s-maxage=5, stale-while-revalidate=8").refresh_s, 8);
    ZL_EQ(terms_of("Cache-Control: max-age=5, stale-while-revalidate=8, proxy-revalidate").refresh_s, 0);
}

ZL_TEST(a_long_s_maxage_is_checked_each_minute_unless_the_app_can_purge) {
    struct zl_cache_terms terms = terms_of("Cache-Control: s-maxage=1000");
    ZL_REQUIRE(terms.lifetime_s == 60 && terms.outage_s == 940 && terms.error_s == 940 && terms.refresh_s == 0);
    ZL_EQ(terms_of("Cache-Control: s-maxage=1000\r\nAge: 100").lifetime_s, 160);
    ZL_EQ(terms_of("Cache-Control: s-maxage=1000, immutable").lifetime_s, 1000);
    ZL_EQ(terms_of("Cache-Control: s-maxage=1000\r\nCache-Tags: a").lifetime_s, 1000);
    ZL_EQ(terms_of("Cache-Control: max-age=1000").lifetime_s, 1000);
    ZL_EQ(terms_of("Zlayer-Cache-Control: s-maxage=1000").lifetime_s, 1000);
}

ZL_TEST(no_failure_is_stored) {
    static const uint16_t STATUSES[] = {400, 403, 409, 422, 500, 502, 503, 504};
    struct zl_response r;
    struct zl_cache_terms terms;
    parse(&r, "Cache-Control: public, max-age=600");
    for (size_t i = 0; i < sizeof STATUSES / sizeof *STATUSES; i++) {
        r.status = STATUSES[i];
        ZL_EQ(zl_cache_judge(&r, &(struct zl_cache_circumstances){.now_s = NOW_S}, &terms), ZL_CACHE_STATUS);
    }
}

ZL_TEST(tags_come_from_the_fields_of_other_caches) {
    uint8_t room[512];
    struct zl_text tags = {.out = room, .capacity = sizeof room};
    struct zl_response r;
    parse(&r, "Cache-Tags: a b\r\nxkey: c\r\nX-Cache-Tags: d,e\r\nCache-Tag: f\r\nETag: g\r\ns: h");
    zl_cache_write_tags(&r.fields, &tags);
    ZL_EQ_STR(zl_text_since(&tags, 0), "a\nb\nc\nd\ne\nf\n");
}

ZL_TEST(a_stored_head_has_no_fields_of_the_connection) {
    uint8_t room[512];
    struct zl_text head = {.out = room, .capacity = sizeof room};
    struct zl_response r;
    parse(&r, "Connection: X-Hop\r\nX-Hop: 1\r\nZlayer-Cache-Control: a\r\nContent-Length: 5\r\nAge: 3\r\nX-Kept: 2");
    size_t sent_bytes = zl_cache_write_head(&r, &(struct zl_cache_terms){0}, ZL_STR("today"), &head);
    ZL_EQ_STR(zl_str_of(room, sent_bytes), "HTTP/1.1 200 OK\r\nX-Kept: 2\r\nDate: today\r\n");
    ZL_EQ_STR(zl_text_since(&head, sent_bytes), "Zlayer-Cache-Control: a\r\n\r\n");
}

ZL_TEST(a_304_replaces_all_fields_of_a_name_except_those_of_the_body) {
    uint8_t room[512];
    struct zl_text head = {.out = room, .capacity = sizeof room};
    struct zl_response stored, update;
    parse(&stored, "A: 1\r\nA: 2\r\nB: 1\r\nETag: \"a\"\r\nDate: then");
    parse(&update, "a: 3\r\nETag: \"b\"\r\nContent-Encoding: br\r\nContent-Length: 0");
    zl_cache_merge_heads(&stored, &update, &head);
    ZL_EQ_STR(zl_text_since(&head, 0), "HTTP/1.1 200 OK\r\nB: 1\r\nETag: \"a\"\r\na: 3\r\n\r\n");
}

/* --- keys --- */

static uint8_t room[4096];
static struct zl_cache_traits traits; /* of the last call of context_of */

static struct zl_str context_of(const char *fields) {
    static char head[512];
    struct zl_text context = {.out = room, .capacity = sizeof room};
    struct zl_request r;
    int bytes = snprintf(head, sizeof head, "GET /a?b HTTP/1.1\r\nHost: h\r\n%s\r\n", fields);
    ZL_REQUIRE(zl_request_parse(&r, (const uint8_t *)head, (size_t)bytes, &zl_cache_head_limits) > 0);
    traits = zl_cache_read_request(&r, &context);
    return zl_text_since(&context, 0);
}

ZL_TEST(the_context_has_no_address_of_a_client) {
    ZL_EQ_STR(context_of("X-Forwarded-For: 1.1.1.1\r\nX-Real-IP: 1.1.1.1\r\nAccept: */*\r\n"), "/a\nhost:h");
    ZL_EQ_STR(context_of("Forwarded: for=1.1.1.1;proto=https, By=x\r\n"), "/a\nhost:h\nforwarded:for;proto=https,By");
    ZL_EQ_STR(context_of("Forwarded: for=a host=evil\r\n"), "/a\nhost:h\nforwarded:for=a host=evil");
}

ZL_TEST(fields_that_may_choose_the_page_are_part_of_the_key) {
    ZL_EQ_STR(context_of("SCRIPT_NAME: /a\r\nX-Script-Name: /b\r\n"), "/a\nhost:h\nscript_name:/a\nx-script-name:/b");
    ZL_EQ_STR(context_of("X-Scheme: a\r\nX-Original-Uri: b\r\n"), "/a\nhost:h\nx-scheme:a\nx-original-uri:b");
    ZL_EQ_STR(context_of("X-Security: a\r\nUpgrade-Insecure-Requests: 1\r\nSec-Fetch-User: ?1\r\n"), "/a\nhost:h");
    ZL_REQUIRE(!traits.has_credentials && !traits.bypasses);
}

ZL_TEST(fields_that_may_name_a_user_are_credentials) {
    static const char *const FIELDS[] = {"Private-Token: a\r\n", "apikey: a\r\n", "X_Auth_User: a\r\n",
                                         "Authorization: a\r\n", "Cookie: a\r\n", "X-Forwarded-User: a\r\n"};
    for (size_t i = 0; i < sizeof FIELDS / sizeof *FIELDS; i++) {
        ZL_EQ_STR(context_of(FIELDS[i]), "/a\nhost:h");
        ZL_REQUIRE(traits.has_credentials);
    }
}

static struct zl_str filter(struct zl_str query) { return zl_cache_filter_query(query, ZL_STR("utm_*\nref\n"), room); }

ZL_TEST(only_listed_parameters_are_removed) {
    ZL_EQ_STR(filter(ZL_STR("utm_a=1&b=2&ref&refs=3")), "b=2&refs=3");
    ZL_EQ_STR(filter(ZL_STR("a&&b=ref&")), "a&&b=ref&");
    ZL_EQ(filter(ZL_STR("utm_=1&ref=2")).ptr, NULL);
    ZL_EQ(filter((struct zl_str){0}).ptr, NULL);
}

static struct zl_str resolve(struct zl_str link) {
    struct zl_text url = {.out = room, .capacity = sizeof room};
    return zl_cache_resolve_link(ZL_STR("shop:81/a/b?c"), link, &url) ? zl_text_since(&url, 0) : ZL_STR("none");
}

ZL_TEST(links_lead_to_urls_of_the_same_host) {
    ZL_EQ_STR(resolve(ZL_STR("/x?y#z")), "shop:81/x?y");
    ZL_EQ_STR(resolve(ZL_STR("x")), "shop:81/a/x");
    ZL_EQ_STR(resolve(ZL_STR("?x")), "shop:81/a/b?x");
    ZL_EQ_STR(resolve(ZL_STR("https://SHOP:81")), "shop:81/");
    ZL_EQ_STR(resolve(ZL_STR("//shop/x")), "none");
    ZL_EQ_STR(resolve((struct zl_str){0}), "none");
}
