# Sidekiq runs each job once, with delays, retries, dead jobs, statistics and signals to workers, when the producer and two workers
# each use another node: ruby sidekiq.rb PORT PORT PORT

require "sidekiq"
require "sidekiq/api"

JOBS = 12
LARGE_JOB_BYTES = [3_000, 300_000]
# Only ends a test that hangs.
TIMEOUT_S = 120

Redis.silence_deprecations = true

def store(&) = Sidekiq.redis(&)

class Square
  include Sidekiq::Job

  def perform(n) = store { |redis| redis.rpush("squares", n * n) }
end

# Returns once two of these run at the same time, which takes both workers.
class Meet
  include Sidekiq::Job

  def perform
    store { |redis| redis.hset("met", Process.pid, 1) }
    sleep 0.1 until store { |redis| redis.hlen("met") } == 2
  end
end

class Clock
  include Sidekiq::Job

  def perform = store { |redis| redis.set("clock", Time.now.to_f) }
end

class Flaky
  include Sidekiq::Job
  sidekiq_options retry: 1
  sidekiq_retry_in { 3_600 }

  def perform(failures)
    raise "out of order" if store { |redis| redis.hincrby("attempts", failures, 1) } <= failures
  end
end

class Large < Flaky
  def perform(text, failures)
    raise "out of order" if store { |redis| redis.hincrby("large:#{failures}", text, 1) } <= failures
  end
end

def wait_for(what)
  deadline = Time.now + TIMEOUT_S
  until yield
    abort "timed out waiting until #{what}" if Time.now > deadline
    sleep 0.1
  end
end

def assert_equal(expected, actual)
  raise "expected #{expected.inspect}, got #{actual.inspect}" unless expected == actual
end

def check
  2.times { Meet.perform_async }
  wait_for("both workers have a job") { store { |redis| redis.hlen("met") } == 2 }
  wait_for("both workers are listed") { Sidekiq::ProcessSet.new.size == 2 }

  sent = Time.now.to_f
  Clock.perform_in(1)
  Square.perform_bulk((0...JOBS).map { |n| [n] })
  [1, 2].each { |failures| Flaky.perform_async(failures) }
  wait_for("the delayed job has run") { store { |redis| redis.get("clock") } }
  assert_equal true, store { |redis| redis.get("clock") }.to_f >= sent + 1
  # Sidekiq adds up to ten seconds to the delay of a retry, so the test moves each retry to the present.
  wait_for("one job is dead, and one has recovered") do
    Sidekiq::RetrySet.new.each { |job| job.reschedule(Time.now) if job.at > Time.now + 60 }
    Sidekiq::DeadSet.new.size == 1 && store { |redis| redis.hget("attempts", 1) } == "2"
  end
  assert_equal [[[2], "out of order"]], Sidekiq::DeadSet.new.map { |job| [job.args, job["error_message"]] }
  Sidekiq::DeadSet.new.retry_all
  wait_for("the dead job has run again") { store { |redis| redis.hget("attempts", 2) } == "3" }
  wait_for("all squares are there") { store { |redis| redis.llen("squares") } >= JOBS }
end

def check_large_jobs
  texts = LARGE_JOB_BYTES.map { |bytes| SecureRandom.hex(bytes / 2) }
  texts.each do |text|
    Large.perform_in(1, text, 0)
    [1, 2].each { |failures| Large.perform_async(text, failures) }
  end
  runs = -> { (0..2).map { |failures| store { |redis| redis.hmget("large:#{failures}", *texts) } } }
  wait_for("the large jobs have run, recovered or died") do
    Sidekiq::RetrySet.new.each { |job| job.reschedule(Time.now) if job.at > Time.now + 60 }
    Sidekiq::DeadSet.new.size == 2 && runs.call == [%w[1 1], %w[2 2], %w[2 2]]
  end
  assert_equal true, Sidekiq::DeadSet.new.map { |job| job.args[0] }.sort == texts.sort
  Sidekiq::DeadSet.new.retry_all
  wait_for("the large dead jobs have run again") { runs.call.last == %w[3 3] }
end

if Sidekiq.server?
  Sidekiq.redis = {network_timeout: TIMEOUT_S}
  Sidekiq.options[:poll_interval_average] = 0.5
  Sidekiq.logger.level = Logger::ERROR
else
  scheme, password = ENV["FLOTILLA_CA_FILE"] ? "rediss" : "redis", ENV.fetch("FLOTILLA_TOKEN", "x")
  urls = ARGV.map { |port| "#{scheme}://default:#{password}@127.0.0.1:#{port}/6" }
  Sidekiq.redis = {url: urls[0], network_timeout: TIMEOUT_S}
  store(&:flushdb)
  workers = urls[1..].map { |url| spawn({"REDIS_URL" => url}, "sidekiq", "-e", "production", "-c", "1", "-r", File.expand_path(__FILE__)) }
  begin
    check
    check_large_jobs
    Sidekiq::ProcessSet.new.each(&:stop!)
    wait_for("the workers have stopped") { workers.reject! { |pid| Process.wait(pid, Process::WNOHANG) } && workers.empty? }
  ensure
    workers.each { |pid| Process.kill("KILL", pid) }
  end
  assert_equal (0...JOBS).map { |n| n * n }, store { |redis| redis.lrange("squares", 0, -1) }.map(&:to_i).sort
  stats = Sidekiq::Stats.new
  assert_equal [0, 0, 0, 0, 0], [stats.enqueued, stats.scheduled_size, stats.retry_size, stats.dead_size, stats.processes_size]
  assert_equal({"1" => "2", "2" => "3"}, store { |redis| redis.hgetall("attempts") })
  puts "Sidekiq #{Sidekiq::VERSION}: passed"
end
