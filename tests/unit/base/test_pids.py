"""Recorded pids that belong to a thread by now."""

import threading
from concurrent.futures import ThreadPoolExecutor

from zlayer.node.dataplane.supervisor import open_pidfd
from zlayer.node.runtime.linux.pidfd import ProcessRef, open_process


def test_a_process_has_exited_if_a_thread_has_its_number() -> None:
    with ThreadPoolExecutor(1) as threads:
        number = threads.submit(threading.get_native_id).result()
        assert (open_pidfd(number, 1), open_process(ProcessRef(pid=number, start_ticks=1))) == (None, None)
