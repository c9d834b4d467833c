-- For wrk. The body is empty, because the benchmarks' backend reads none.
wrk.method = "POST"
wrk.body = ""
