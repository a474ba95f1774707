# Adds jobs with Sidekiq, in the process that runs them. Prints the seconds that this takes.
#
# Start it with `sidekiq --require`. The variables URL and JOBS name the server and the number of jobs.
JOBS = Integer(ENV.fetch("JOBS"))
PRODUCERS = 10
FINISHED = Queue.new

# Debian's Sidekiq is older than its redis-rb.
Redis.silence_deprecations = true
Redis.sadd_returns_boolean = false
Sidekiq.logger = Sidekiq::Logger.new($stderr, level: Logger::WARN)

class Mail
  include Sidekiq::Worker

  def perform(number) = FINISHED << number
end

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

def measure
  begun = now
  Array.new(PRODUCERS) { |first| Thread.new { first.step(JOBS - 1, PRODUCERS) { |number| Mail.perform_async(number) } } }.each(&:join)
  JOBS.times { FINISHED.pop }
  $stdout.puts now - begun
  $stdout.flush
  # A regular end would wait until each thread has left its blocking command.
  exit!(true)
end

Sidekiq.configure_server do |config|
  config.redis = { url: ENV.fetch("URL"), size: 50 }
  config.on(:startup) { Thread.new { measure }.abort_on_exception = true }
end
