# redis-rb writes through Sentinel, and prints its connection's ID after each write. failover.py sets the environment.

require "json"
require "redis"

$stdout.sync = true
password = ENV.fetch("TOKEN")
sentinels = JSON.parse(ENV.fetch("SENTINELS"), symbolize_names: true).map { |at| at.merge(password:) }
tls = ENV["FLOTILLA_CA_FILE"] ? { ssl: true, ssl_params: { ca_file: ENV["FLOTILLA_CA_FILE"] } } : {}
store = Redis.new(host: "mymaster", sentinels:, role: :master, password:, timeout: ENV.fetch("TIMEOUT_S").to_f, **tls)
loop do
  sleep 0.05
  store.incr("redis-rb")
  puts store.call("CLIENT", "ID")
rescue Redis::BaseError, OpenSSL::SSL::SSLError, SystemCallError => error
  # redis-rb 4 does not wrap the errors of a TLS handshake, such as the reset by a node that dies in it.
  warn "redis-rb: #{error}"
end
