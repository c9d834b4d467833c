/* SPDX-License-Identifier: Apache-2.0 */
/* The version of zlayer-dataplane; zlayer/__init__.py has the same. */
#ifndef ZL_PROXY_VERSION_H
#define ZL_PROXY_VERSION_H

#ifndef ZL_DATAPLANE_VERSION
#define ZL_DATAPLANE_VERSION "0.8.0"
#endif

#endif
