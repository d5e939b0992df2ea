# Sidekiq: a worker squares each number. The first job fails once, and is tried again.
require "sidekiq"

mesh = {
  url: "rediss://:#{ENV["TOKEN"]}@mesh.test:6379/0", ssl_params: { ca_file: "ca.pem" }, reconnect_attempts: 3
}
Sidekiq.configure_client { |config| config.redis = mesh }
Sidekiq.configure_server do |config|
  config.redis = mesh
  # How often jobs are looked for that are due; more often than by default.
  config.options[:poll_interval_average] = 1
end

class Square
  include Sidekiq::Worker
  sidekiq_options retry: 10
  sidekiq_retry_in { 1 }

  def perform(number)
    raise "once more" if number == 1 && Sidekiq.redis { |redis| redis.incr("sidekiq:tries") } == 1

    Sidekiq.redis { |redis| redis.set("sidekiq:square:#{number}", number * number, ex: 3600) }
  end
end

# The rest is for the program that adds jobs.
return if Sidekiq.server?

$stdout.sync = true
worker = spawn("sidekiq", "--require", File.expand_path(__FILE__), "--concurrency", "2", in: File::NULL, out: :err)
at_exit { Process.kill("TERM", worker) }

def squared?(number)
  Square.perform_async(number)
  # Due jobs are looked for 10 s after the start.
  300.times do
    found = Sidekiq.redis { |redis| redis.get("sidekiq:square:#{number}") }
    return found == (number * number).to_s if found

    sleep 0.1
  end
  false
end

$stdin.each_line(chomp: true) do |number|
  puts squared?(number.to_i) ? "ok" : "wrong answers"
rescue Redis::BaseError, Errno::ECONNRESET, OpenSSL::SSL::SSLError => error
  puts "failed: #{error.message}"
end
