# redis-rb connects again and repeats what had no answer, as often as `reconnect_attempts` says.
# Version 4 neither retries nor wraps the error of a TLS handshake with a dying server, so the script rescues it.
require "redis"

$stdout.sync = true
name = ENV["NAME"]
release = 'if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) else return 0 end'

cache = Redis.new(host: "mesh.test", password: ENV["TOKEN"], ssl: true, ssl_params: { ca_file: "ca.pem" }, reconnect_attempts: 3)

work = lambda do |number|
  key, lock = "#{name}:value:#{number}", "#{name}:lock:#{number}"
  cache.set(key, number, ex: 3600)
  *, read = cache.pipelined do |pipeline|
    pipeline.hset("#{name}:hash", number, "x")
    pipeline.sadd("#{name}:set", [number])
    pipeline.get(key)
  end
  cache.multi do |transaction|
    transaction.incr("#{name}:count")
    transaction.zadd("#{name}:scores", number, number)
  end
  cache.set(lock, "me", nx: true, px: 10_000)
  found = cache.scan_each(match: "#{name}:value:*").include?(key)
  cache.eval(release, keys: [lock], argv: ["me"])
  read == number && found && !cache.exists?(lock)
end

$stdin.each_line(chomp: true) do |number|
  puts work.call(number) ? "ok" : "wrong answers"
rescue Redis::BaseError, Errno::ECONNRESET, OpenSSL::SSL::SSLError => error
  puts "failed: #{error.message}"
end
