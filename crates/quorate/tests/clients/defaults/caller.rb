# Calls redis-rb with its default settings. Arguments: the port, and the kind of call.
#
# Makes one call for each key on the standard input, and prints its result or "error".
require "redis"

$stdout.sync = true
port, kind = ARGV
db = Redis.new(port: port)
calls = {
  "single" => ->(key) { db.incr(key) },
  "pop" => ->(key) { db.lpop(key) },
  "pipeline" => ->(key) { db.pipelined { |batch| [batch.get(key), batch.incr(key)] }.last },
  "transaction" => ->(key) { db.multi { |batch| batch.incr(key) }.last },
  "script" => ->(key) { db.eval("return redis.call('INCR', KEYS[1])", [key]) }
}
$stdin.each_line(chomp: true) do |key|
  puts calls[kind].call(key)
rescue Redis::BaseError => error
  puts "error #{error.inspect}"
end
