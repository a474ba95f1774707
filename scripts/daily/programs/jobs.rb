# Sidekiq behind its own proxy. A request adds a job, and ends when a worker has run that job.
require "json"
require "timeout"

SETTINGS = JSON.parse(File.read(ENV.fetch("SETTINGS")))
TIMEOUT_SECONDS = 60
FINISHED = Queue.new

# Debian's Sidekiq is older than its redis-rb.
Redis.silence_deprecations = true
Redis.sadd_returns_boolean = false
Sidekiq.logger = Sidekiq::Logger.new($stderr, level: Logger::WARN)

class Record
  include Sidekiq::Worker
  sidekiq_options retry: false

  def perform(number)
    at, part = number.divmod(SETTINGS["ledgers"])
    Sidekiq.redis { |db| db.call("BITFIELD", "ledger:#{SETTINGS["user"]}:#{part}", "INCRBY", "u8", "##{at}", 1) }
    FINISHED << number
  end
end

def handle(number)
  Record.perform_async(number)
  finished = Timeout.timeout(TIMEOUT_SECONDS) { FINISHED.pop }
  finished == number ? "confirmed" : "failed job #{finished} has run instead"
rescue StandardError => e
  "failed #{e.inspect}"
end

Sidekiq.configure_server do |config|
  config.redis = { url: "redis://#{SETTINGS["proxy"]}/#{SETTINGS["database"]}", timeout: TIMEOUT_SECONDS, reconnect_attempts: 0 }
  config.on(:startup) do
    Thread.new do
      $stdin.each_line do |line|
        $stdout.puts handle(Integer(line))
        $stdout.flush
      end
      Process.kill("TERM", Process.pid)
    end
  end
end
