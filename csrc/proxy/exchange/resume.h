/* SPDX-License-Identifier: Apache-2.0 */
/* Launches waiting requests (wait_queue.h) again, oldest first. */
#ifndef ZL_PROXY_RESUME_H
#define ZL_PROXY_RESUME_H

struct zl_thread;

/* After a new snapshot, and at the end of a turn during a release: launch the held requests that a backend takes. */
void zl_resume_held(struct zl_thread *t);

/* At the end of a turn: launch as many requests as connections were returned or closed. */
void zl_resume_on_free_connection(struct zl_thread *t);

/* At the end of a turn: launch the requests that have got a slot in a rush, and refuse those that lost their place. */
void zl_resume_on_free_slot(struct zl_thread *t);

/* The queues' timer expired: reply to requests that have waited too long, and launch those that wait for a connection,
 * since other threads may have closed some. */
void zl_resume_on_timeout(struct zl_thread *t);

#endif
