/* SPDX-License-Identifier: Apache-2.0 */
/* The Makefile builds HTTP/3 if this program compiles and links. */
#include <nghttp3/nghttp3.h>
#include <ngtcp2/ngtcp2.h>

#if NGTCP2_VERSION_NUM < 0x011800 || NGHTTP3_VERSION_NUM < 0x010f00
#error "HTTP/3 needs ngtcp2 1.24 and nghttp3 1.15"
#endif

int main(void) { return ngtcp2_version(0) == NULL || nghttp3_version(0) == NULL; }
