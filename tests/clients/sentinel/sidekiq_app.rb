# A Sidekiq application that is configured for Sentinel. `ruby sidekiq_app.rb FIRST END` enqueues the jobs with these numbers.

require "json"
require "sidekiq"

Redis.silence_deprecations = true
password = ENV.fetch("TOKEN")
sentinels = JSON.parse(ENV.fetch("SENTINELS"), symbolize_names: true).map { |at| at.merge(password:) }
tls = ENV["FLOTILLA_CA_FILE"] ? { ssl: true, ssl_params: { ca_file: ENV["FLOTILLA_CA_FILE"] } } : {}
options = { url: "redis://mymaster/1", sentinels:, role: :master, password:, network_timeout: 120, **tls }
Sidekiq.configure_server { |config| config.redis = options }
Sidekiq.configure_client { |config| config.redis = options }
Sidekiq.logger.level = Logger::WARN

class Record
  include Sidekiq::Job

  def perform(number)
    File.write("sidekiq.runs", "#{number}\n", mode: "a")
    sleep 0.05 until File.exist?("gate")
  end
end

Record.perform_bulk((Integer(ARGV[0])...Integer(ARGV[1])).map { |number| [number] }) unless Sidekiq.server?
