/* SPDX-License-Identifier: Apache-2.0 */
/* Limits the useless work that a client can cause on one HTTP/2 connection. Frames that cause work but carry no content
 * cost tokens. Complete responses, transferred bytes and time earn tokens. A client without tokens gets GOAWAY. Pure.
 *
 * Honest clients stay far above zero: a browser that leaves a page resets about 100 streams at once, a download causes
 * a WINDOW_UPDATE for every few frames, keep-alive PINGs arrive every few seconds. */
#ifndef ZL_PROXY_H2_BUDGET_H
#define ZL_PROXY_H2_BUDGET_H

#include <stdbool.h>
#include <stdint.h>

#define ZL_H2_BUDGET_MAX    4000u /* tokens of a new connection, and the maximum */
#define ZL_H2_BUDGET_REFILL 200u  /* per second */
#define ZL_H2_BUDGET_FLOOD  400u  /* tokens of a new connection whose address has flooded recently */
#define ZL_H2_FLOOD_MILLI   100u  /* remembers a flood for 10 s: a rate in requests per 1000 s */
#define ZL_H2_CANCEL_NS     UINT64_C(100000000)

/* Costs in tokens. */
#define ZL_H2_COST_RESET         20u /* 200 at once, then 10 per second: each has started an exchange (rapid reset) */
#define ZL_H2_COST_CANCEL        1u  /* the reset of a stream that was open for ZL_H2_CANCEL_NS */
#define ZL_H2_COST_SETTINGS      20u /* each SETTINGS frame needs a response */
#define ZL_H2_COST_PING          10u /* each PING needs a response */
#define ZL_H2_COST_PRIORITY      5u
#define ZL_H2_COST_EMPTY_DATA    5u /* neither content nor END_STREAM */
#define ZL_H2_COST_WINDOW_UPDATE 2u
#define ZL_H2_COST_OTHER         5u  /* unknown frame types are read and ignored (RFC 9113 §5.5) */
#define ZL_H2_COST_MALFORMED     40u /* a request that violates HTTP/2 */
#define ZL_H2_COST_REFUSED       5u  /* a stream beyond the limit */

/* Earnings. */
#define ZL_H2_GAIN_ANSWER     20u   /* a complete response */
#define ZL_H2_GAIN_BYTES      1024u /* this much DATA, in either direction, earns one token */
#define ZL_H2_GAIN_DATA_FRAME 1u    /* for each frame sent, besides: half of the WINDOW_UPDATE that it causes */

struct zl_h2_budget {
    uint64_t refilled_ns;
    uint32_t tokens;
};

static inline void zl_h2_budget_init(struct zl_h2_budget *b, bool has_flooded, uint64_t now_ns) {
    *b = (struct zl_h2_budget){.refilled_ns = now_ns, .tokens = has_flooded ? ZL_H2_BUDGET_FLOOD : ZL_H2_BUDGET_MAX};
}

static inline void zl_h2_budget_gain(struct zl_h2_budget *b, uint64_t tokens) {
    uint64_t sum = b->tokens + tokens;
    b->tokens = sum > ZL_H2_BUDGET_MAX ? ZL_H2_BUDGET_MAX : (uint32_t)sum;
}

/* Earn tokens for DATA that was sent. `is_all`: nothing was left to send, so the client's window was no limit. */
static inline void zl_h2_budget_gain_data(struct zl_h2_budget *b, uint64_t bytes, bool is_all) {
    zl_h2_budget_gain(b, (is_all ? ZL_H2_COST_WINDOW_UPDATE : ZL_H2_GAIN_DATA_FRAME) + bytes / ZL_H2_GAIN_BYTES);
}

/* Spend tokens. Returns false, and spends nothing, if there are too few. */
bool zl_h2_budget_spend(struct zl_h2_budget *b, uint32_t tokens, uint64_t now_ns);

#endif
