/* SPDX-License-Identifier: Apache-2.0 */
/* Property: every value gives an urgency that can index a table. */
#include "base/fuzz.h"
#include "http/priority.h"

int LLVMFuzzerTestOneInput(const uint8_t *in, size_t in_len) {
    ZL_FUZZ_REQUIRE(zl_priority_parse(zl_str_of(in, in_len)).urgency < ZL_URGENCIES);
    return 0;
}
