# The app for Puma. A worker is recycled by SIGTERM, as puma_worker_killer does it.
count = 0
run lambda { |env|
  File.write("requests.log", "#{env['QUERY_STRING']}\n", mode: "a")
  sleep 1 if env["QUERY_STRING"] == "slow"
  Process.kill("TERM", Process.pid) if (count += 1) == ENV["RECYCLE_AFTER"].to_i
  [200, {}, [env["rack.input"].read.bytesize.to_s]]
}
