# Jobs of Sidekiq, each of which must run once while servers die. Argument: the port. Prints "now" when they should die.
require "sidekiq"

PORT = ENV["SIDEKIQ_TEST_PORT"] || ARGV.fetch(0)
ROUNDS = 60
JOBS = 20
# The proxy sends commands again itself.
OPTIONS = { url: "redis://127.0.0.1:#{PORT}/#{ENV.fetch("FIRST_DATABASE", 0)}", timeout: 60, reconnect_attempts: 0 }.freeze

# Sidekiq knows what it returns.
Redis.sadd_returns_boolean = false
Sidekiq.logger.level = Logger::ERROR
Sidekiq.configure_client { |config| config.redis = OPTIONS }
Sidekiq.configure_server { |config| config.redis = OPTIONS }

class Note
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |db| db.rpush("done", number) }
  end
end

def wait_until(what)
  deadline = Process.clock_gettime(Process::CLOCK_MONOTONIC) + 60
  until yield
    raise "no #{what} within a minute" if Process.clock_gettime(Process::CLOCK_MONOTONIC) > deadline

    sleep 0.01
  end
end

def main
  environment = { "SIDEKIQ_TEST_PORT" => PORT }
  worker = Process.spawn(environment, "sidekiq", "-r", File.expand_path(__FILE__), "-c", "4", out: File::NULL, err: File::NULL)
  count = 0
  ROUNDS.times do |round|
    if round == 2
      puts "now"
      $stdout.flush
    end
    JOBS.times do |job|
      # Some of them begin a little later.
      job.zero? ? Note.perform_in(0.01, count) : Note.perform_async(count)
      count += 1
    end
    wait_until("end of round #{round}") { Sidekiq.redis { |db| db.llen("done") } >= count - (round + 1) }
  end
  wait_until("scheduled jobs") { Sidekiq.redis { |db| db.llen("done") } >= count }
  done = Sidekiq.redis { |db| db.lrange("done", 0, -1) }.map(&:to_i).sort
  raise "lost: #{(0...count).to_a - done}, doubled: #{done.tally.select { |_, times| times > 1 }}" if done != (0...count).to_a

  puts "all applications ok"
ensure
  Process.kill("TERM", worker)
  Process.wait(worker)
end

main if $PROGRAM_NAME == __FILE__
